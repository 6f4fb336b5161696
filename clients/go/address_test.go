package ddq

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"ddq/ddqv1"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/resolver/manual"
)

// serveOn answers the requests on a listener concurrently.
func serveOn(t *testing.T, listener net.Listener, answer answerFunc, more ...grpc.ServerOption) *grpc.Server {
	server := grpc.NewServer(append(more, grpc.UnaryInterceptor(
		func(ctx context.Context, request any, _ *grpc.UnaryServerInfo, _ grpc.UnaryHandler) (any, error) {
			return answer(ctx, request, 0)
		}))...)
	ddqv1.RegisterDelayQueueServiceServer(server, ddqv1.UnimplementedDelayQueueServiceServer{})
	go server.Serve(listener)
	t.Cleanup(server.Stop)
	return server
}

func dial(t *testing.T, options Options, more ...grpc.DialOption) *Client {
	options.Logger = slog.New(slog.DiscardHandler)
	client := must(ConnectWith(options, more...))
	client.isolation = &isolation{}
	t.Cleanup(func() { client.Close() })
	return client
}

func TestEachAddressFormWorks(t *testing.T) {
	listener, socket := must(net.Listen("tcp", "127.0.0.1:0")), filepath.Join(t.TempDir(), "a,b ")
	serveOn(t, listener, queue(0, nil))
	serveOn(t, must(net.Listen("unix", socket)), queue(0, nil))
	_, port, _ := net.SplitHostPort(listener.Addr().String())
	t.Chdir(filepath.Dir(socket))
	t.Setenv("HOME", filepath.Dir(socket))
	fill := strings.NewReplacer("$A", listener.Addr().String(), "$P", port, "$S", socket)
	for _, form := range []string{
		"$A", " $A\n", "localhost:$P", ":$P", "dns:$A", "dns:///localhost:$P", "passthrough:///$A",
		"ipv4:$A", "ipv4:/$A", "ipv4:///$A,$A", "ipv4:,$A , $A,", "ipv4:$A%2C$A",
		"ipv6:[::ffff:127.0.0.1]:$P,[::ffff:7f00:1]:$P", "unix:$S", "unix://$S",
		"unix:a,b ", "unix:a,b%20", "unix:~/a,b ", "unix://~/a,b ",
	} {
		t.Setenv("DDQ_ADDRESS", fill.Replace(form))
		equal(t, form, dial(t, Options{}).Cancel(t.Context(), "jobs", "a"), nil)
	}
}

func TestConnectAcceptsUnusualAddresses(t *testing.T) {
	for _, address := range []string{
		"ddq", "my_ddq.test.:https", "ipv4:50051", "ipv6", "::1", "[::1]", "[fe80::1%25lo]:1",
		"ipv6:[fe80::1%25lo]:1,[::1]:1", "dns://ns.test:53/ddq.test:1", "unix:relative", "unix-abstract:ddq",
	} {
		if client, err := Connect(Options{Address: address}); err != nil {
			t.Error(err)
		} else {
			equal(t, address, client.target.mistake, nil)
			client.Close()
		}
	}
}

func TestAnAddressThatCannotWorkIsNamed(t *testing.T) {
	for _, address := range []string{
		" ", "50051", "a:1,b:1", "a,b:1", "a b:1", "a:", "a:0", "a:65536", "a:1/", "http://a:1", "https://a", "xds:///a", "[::1:1",
		"dns:", "dns://a:1", "dns:///a:1,b:1", "unix:", "unix://relative/path", "127.0.0.1:0", ":",
		"ipv4:", "ipv4:,", "ipv4:a:1", "ipv4:127.0.0.1", "ipv4://127.0.0.1:1", "ipv4:127.0.0.1:1,[::1]:1", "ipv6:127.0.0.1:1",
	} {
		// Connect succeeds, and the call fails. These resolvers never answer, so nothing is dialed.
		silent := grpc.WithResolvers(manual.NewBuilderWithScheme("dns"), manual.NewBuilderWithScheme("unix"))
		err := dial(t, Options{Address: address, Timeout: time.Millisecond}, silent).Cancel(t.Context(), "jobs", "a")
		_, advice, _ := strings.Cut(fmt.Sprint(err), strconv.Quote(address))
		if !errors.Is(err, ErrNotConnected) || !strings.Contains(advice, "give ") {
			t.Errorf("%q: got %v", address, err)
		}
	}
	_, err := Connect(Options{Address: "a%:1"})
	equal(t, "gRPC rejects a bad escape at once", strings.Contains(fmt.Sprint(err), `"a%:1"`), true)
	address := "unix:" + filepath.Join(t.TempDir(), "none")
	err = dial(t, Options{Address: address, Timeout: 40 * time.Millisecond}).Cancel(t.Context(), "jobs", "a")
	equal(t, "a call names it", strings.Contains(err.Error(), address), true)
}

func TestAPlainTokenStaysOnTheLoopbackInterface(t *testing.T) {
	for address, want := range map[string]bool{
		"ipv4:127.0.0.1:1,127.0.0.2:1": true, "ipv6:[::1]:1": true, "dns:///LOCALHOST:1": true,
		"ipv4:127.0.0.1:1,192.0.2.1:1": false, "dns://127.0.0.1:53/ddq.test": false, "dns:ddq.test:1": false,
	} {
		client, err := Connect(Options{Address: address, Token: "secret"})
		if equal(t, address, err == nil, want); err == nil {
			client.Close()
		}
	}
}

func TestAClientAndAWorkerMoveAlongAListUnderTLS(t *testing.T) {
	file, pair := selfSigned(t)
	secure := grpc.Creds(credentials.NewTLS(&tls.Config{Certificates: []tls.Certificate{pair}}))
	silent := must(net.Listen("tcp", "127.0.0.1:0"))
	defer silent.Close()
	address, servers := "ipv4:"+silent.Addr().String(), map[string]*grpc.Server{}
	for _, id := range []string{"a", "b"} {
		listener := must(net.Listen("tcp", "127.0.0.1:0"))
		address, servers[id] = address+","+listener.Addr().String(), serveOn(t, listener, queue(time.Hour, nil, id), secure)
	}
	client, ran := dial(t, Options{Address: address, TLSCA: file}), make(chan string, 2)
	defer work(t, client, WorkerOptions{}, func(_ context.Context, job *Job) error { ran <- job.ID; return nil })()
	equal(t, "before", client.Cancel(t.Context(), "jobs", "c"), nil)
	eventually(t, "the task of one server", func() bool { return len(ran) == 1 })
	servers[<-ran].Stop()
	equal(t, "after", client.Cancel(t.Context(), "jobs", "c"), nil)
	eventually(t, "the task of the other server", func() bool { return len(ran) == 1 })
}

func TestAListUsesTheProxyIfAnyServerNeedsIt(t *testing.T) {
	for proxied, want := range map[string]string{
		"":            "ddq-list:///127.0.0.1:1 ",
		"127.0.0.1:1": "ddq-list:///127.0.0.1:1 ",
		"127.0.0.2:2": "ddq-list:///127.0.0.2:2 127.0.0.1:1",
	} {
		got := parseAddress("ipv4:127.0.0.1:1,127.0.0.2:2", func(request *http.Request) (*url.URL, error) {
			if request.URL.Host == proxied {
				return &url.URL{Host: "proxy"}, nil
			}
			return nil, nil
		})
		equal(t, "name and authority", got.name+" "+got.authority, want)
	}
}
