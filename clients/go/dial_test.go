package ddq

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"ddq/ddqv1"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"
	"google.golang.org/grpc/test/bufconn"
)

// Programs compare options, and store Connect in variables.
var (
	_ map[Options]map[WorkerOptions]bool
	_ func(Options) (*Client, error) = Connect
)

const memory = "passthrough:///memory"

// inMemory starts a server, and returns the only way to reach it.
func inMemory(t *testing.T, answer answerFunc, more ...grpc.ServerOption) grpc.DialOption {
	listener := bufconn.Listen(1 << 20)
	serveOn(t, listener, answer, more...)
	return grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return listener.DialContext(ctx) })
}

func TestDialOptionsApplyToTheSpareConnectionOfHeartbeats(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var heartbeats atomic.Int32
		answer := queue(9*time.Second, nil, "a")
		dialer := inMemory(t, func(ctx context.Context, request any, _ int) (any, error) {
			if _, ok := request.(*ddqv1.ExtendRequest); ok && heartbeats.Add(1) == 1 {
				time.Sleep(4 * time.Second)
			}
			return answer(ctx, request, 0)
		})
		connections := make(chan *grpc.ClientConn, 10)
		client := dial(t, Options{Address: memory}, dialer, grpc.WithUnaryInterceptor(
			func(ctx context.Context, method string, request, reply any, conn *grpc.ClientConn, next grpc.UnaryInvoker, options ...grpc.CallOption) error {
				if strings.HasSuffix(method, "/Extend") {
					connections <- conn
				}
				return next(ctx, method, request, reply, conn, options...)
			}))
		defer work(t, client, WorkerOptions{Concurrency: 1}, func(ctx context.Context, _ *Job) error {
			equal(t, "the lease is kept", sleep(ctx, 12*time.Second), true)
			return nil
		})()
		time.Sleep(10 * time.Second)
		equal(t, "two connections", len(connections) >= 2 && <-connections != <-connections, true)
	})
}

func TestADialOptionCanAddAScheme(t *testing.T) {
	own := manual.NewBuilderWithScheme("own")
	own.InitialState(resolver.State{Addresses: []resolver.Address{{Addr: "memory"}}})
	client := dial(t, Options{Address: "own:///a,b"}, inMemory(t, queue(0, nil)), grpc.WithResolvers(own))
	equal(t, "error", client.Cancel(t.Context(), "jobs", "a"), nil)
}

func TestADialOptionCannotExposeTheToken(t *testing.T) {
	plain, options := grpc.WithTransportCredentials(insecure.NewCredentials()), Options{Address: memory, TLS: true, Token: "secret"}
	_, err := ConnectWith(options, plain)
	equal(t, "rejected", strings.Contains(fmt.Sprint(err), "security"), true)
	options.PlainToken = true
	equal(t, "allowed", dial(t, options, plain, inMemory(t, queue(0, nil))).Cancel(t.Context(), "jobs", "a"), nil)
}

func TestATLSConfigComesBeforeTheVariables(t *testing.T) {
	file, pair := selfSigned(t)
	other, _ := selfSigned(t)
	pool, pairs := x509.NewCertPool(), []tls.Certificate{pair}
	pool.AddCert(pair.Leaf)
	secure := grpc.Creds(credentials.NewTLS(&tls.Config{Certificates: pairs, ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: pool}))
	whole, partial := &tls.Config{ServerName: "127.0.0.1", RootCAs: pool, Certificates: pairs}, &tls.Config{ServerName: "127.0.0.1"}
	for variable, config := range map[string]*tls.Config{"": whole, other: whole, file: partial} {
		t.Setenv("DDQ_TLS_CA", variable)
		t.Setenv("DDQ_TLS_CERT", variable)
		client := dial(t, Options{Address: memory, TLSConfig: config, Token: "secret"}, inMemory(t, queue(time.Hour, nil, "a"), secure))
		equal(t, "error", client.Cancel(t.Context(), "jobs", "a"), nil)
		var ran atomic.Bool
		stop := work(t, client, WorkerOptions{}, func(context.Context, *Job) error { ran.Store(true); return nil })
		eventually(t, "the task", ran.Load)
		stop()
	}
	equal(t, "the caller's config", partial.RootCAs, nil)
	for _, options := range []Options{{TLSConfig: whole, TLSCA: file}, {TLSConfig: whole, TLSCert: file}} {
		_, err := Connect(options)
		equal(t, "a conflict", strings.Contains(fmt.Sprint(err), "set only one"), true)
	}
}
