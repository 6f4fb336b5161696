package ddq

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"
)

// firstError enqueues with ever longer timeouts, until an attempt has failed with these words.
func firstError(t *testing.T, options Options, words ...string) (err error) {
	client := dial(t, options)
	timeout := 20 * time.Millisecond
	eventually(t, "an error with "+strings.Join(words, " or "), func() bool {
		timeout *= 2
		ctx, cancel := context.WithTimeout(t.Context(), timeout)
		defer cancel()
		_, err = client.Enqueue(ctx, "jobs", Task{})
		for _, each := range words {
			if strings.Contains(err.Error(), each) {
				return true
			}
		}
		return false
	})
	return err
}

func TestOnlyAConnectionThatIsClosedAtOnceNamesTheLimit(t *testing.T) {
	file, pair := selfSigned(t)
	config := &tls.Config{Certificates: []tls.Certificate{pair}, NextProtos: []string{"h2"}}
	reset := func(conn net.Conn) { conn.(*net.TCPConn).SetLinger(0) }
	afterRequest := func(conn net.Conn) { conn.Read(make([]byte, 1)) }
	for name, each := range map[string]struct {
		ca          string
		beforeClose func(net.Conn)
		namesLimit  bool
	}{
		"close":               {"", func(net.Conn) {}, true},
		"reset":               {"", func(conn net.Conn) { afterRequest(conn); reset(conn) }, true},
		"close with TLS":      {file, func(net.Conn) {}, true},
		"reset with TLS":      {file, func(conn net.Conn) { afterRequest(conn); reset(conn) }, true},
		"after the handshake": {file, func(conn net.Conn) { tls.Server(conn, config).Handshake() }, false},
	} {
		listener := must(net.Listen("tcp", "127.0.0.1:0"))
		go func() {
			for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
				each.beforeClose(conn)
				conn.Close()
			}
		}()
		options := Options{Address: listener.Addr().String(), TLSCA: each.ca}
		err := firstError(t, options, "EOF", "reset by peer", "broken pipe")
		equal(t, name+": "+err.Error(), strings.Contains(err.Error(), "--connections-max-count"), each.namesLimit)
		equal(t, name+" has no effect", errors.Is(err, ErrNotConnected), true)
		listener.Close()
		err = firstError(t, options, "refused")
		equal(t, "no server: "+err.Error(), strings.Contains(err.Error(), "--connections-max-count"), false)
	}
}

func TestOnlyABadGatewayOfAProxyNamesTheLimit(t *testing.T) {
	for _, code := range []int{http.StatusBadGateway, http.StatusGatewayTimeout} {
		proxy := &http.Server{Protocols: new(http.Protocols), Handler: http.HandlerFunc(
			func(w http.ResponseWriter, _ *http.Request) { http.Error(w, "no upstream", code) })}
		proxy.Protocols.SetUnencryptedHTTP2(true)
		listener := must(net.Listen("tcp", "127.0.0.1:0"))
		go proxy.Serve(listener)
		err := firstError(t, Options{Address: listener.Addr().String()}, "Gateway")
		equal(t, err.Error(), strings.Contains(err.Error(), "--connections-max-count"), code == http.StatusBadGateway)
		equal(t, "the outcome is unknown", errors.Is(err, ErrOutcomeUnknown), true)
		proxy.Close()
	}
}
