// Package ddq is the Go client and worker of the ddq delay queue. See docs/CLIENTS.md.
package ddq

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"ddq/ddqv1"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/resolver"
)

// Options configure a [Client]. An unset field is read from the environment variable beside it.
type Options struct {
	Address    string // DDQ_ADDRESS: HOST:PORT, ipv4:IP:PORT,IP:PORT or another gRPC target; the default is 127.0.0.1:50051
	TLS        bool   // DDQ_TLS: use TLS with the system's authorities
	TLSCA      string // DDQ_TLS_CA: a PEM file with the authorities to trust instead; implies TLS
	TLSCert    string // DDQ_TLS_CERT: a PEM file with the client's certificate, reread for each connection
	TLSKey     string // DDQ_TLS_KEY: a PEM file with its key, unless TLSCert has the key too
	Token      string // DDQ_TOKEN
	TokenFile  string // DDQ_TOKEN_FILE: reread for each request
	PlainToken bool   // DDQ_PLAIN_TOKEN: send the token to another machine without TLS

	Timeout time.Duration // limits a call with all its requests and retries; the default is one minute
	Logger  *slog.Logger  // the default is slog.Default()

	// TLSConfig implies TLS, and is copied. TLSCA and TLSCert, or their variables, supply the
	// authorities and the client's certificate only if the config has none.
	TLSConfig *tls.Config
}

// A Client calls ddq. It is safe for concurrent use. Calls fail with an [*Error].
type Client struct {
	conn *grpc.ClientConn
	stub ddqv1.DelayQueueServiceClient
	*shared
}

// shared is common to a client and the duplicates that its workers use.
type shared struct {
	address     string
	target      target
	dialOptions []grpc.DialOption
	transport   credentials.TransportCredentials
	token       *token
	timeout     time.Duration
	log         *slog.Logger
	replyWait   time.Duration
	isolation   *isolation

	hasAnswered   atomic.Bool // a call has succeeded, so the address is right
	bytesInFlight atomic.Int64
	reads         chan struct{} // an element for each waiter's read in flight
	readCounts    readCounts

	mutex      sync.Mutex // orders new workers and Close
	workers    sync.WaitGroup
	closing    context.Context
	beginClose func()
}

// Connect checks the options and returns a client, which connects at its first call.
func Connect(options Options) (*Client, error) { return ConnectWith(options) }

// ConnectWith is [Connect] with dial options, such as a stats handler or a dialer. They apply to every
// connection of the client and its workers, and override the library's own.
//
// An interceptor sees each try of a call, and the health checks of other servers. It must pass on
// the context and the call options, and must not retry; otherwise an error may deny an effect that
// the call had.
//
// A worker waits out failures of per-RPC credentials, which must return when their context ends.
func ConnectWith(options Options, dialOptions ...grpc.DialOption) (*Client, error) {
	if err := options.readEnvironment(); err != nil {
		return nil, err
	}
	if options.Timeout < 0 {
		return nil, fmt.Errorf("ddq: Timeout is %v; give a positive duration, or 0 for the default", options.Timeout)
	}
	target := parseAddress(options.Address, http.ProxyFromEnvironment)
	transport, err := options.transport()
	if err != nil {
		return nil, err
	}
	token, err := options.token(target)
	if err != nil {
		return nil, err
	}
	s := &shared{
		address: options.Address, target: target, dialOptions: slices.Clone(dialOptions),
		transport: transport, token: token, replyWait: defaultReplyWait, isolation: &processIsolation,
		timeout: cmp.Or(options.Timeout, time.Minute), log: cmp.Or(options.Logger, slog.Default()),
		reads: make(chan struct{}, readsInFlight),
	}
	s.closing, s.beginClose = context.WithCancel(context.Background())
	client, err := s.duplicate(false)
	if err != nil {
		return nil, err
	}
	s.target.mistake = cmp.Or(target.mistake, checkTarget(client.conn.CanonicalTarget()))
	return client, nil
}

// duplicate returns a client with a new connection.
func (s *shared) duplicate(forWorker bool) (*Client, error) {
	defaults := []grpc.DialOption{
		grpc.WithTransportCredentials(s.transport),
		grpc.WithPerRPCCredentials(s.token),
		grpc.WithDisableServiceConfig(), // its TXT lookup delays connecting where a name server ignores it
		grpc.WithStatsHandler(replyWatcher{}),
		// A silent connection is replaced within 15 s, in time to extend a default lease.
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 5 * time.Second}),
		// The default backoff of up to two minutes outlasts a lease.
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff:           backoff.Config{BaseDelay: 100 * time.Millisecond, Multiplier: 1.6, Jitter: 0.2, MaxDelay: time.Second},
			MinConnectTimeout: 10 * time.Second,
		}),
		grpc.WithDisableRetry(), // a hidden attempt could have an effect that the error denies
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(64 << 20)),
	}
	if s.transport.Info().ServerName == "" {
		defaults = append(defaults, grpc.WithAuthority(s.target.authority))
	}
	// The last of two options counts, but the first of two resolvers.
	dial := func(more ...grpc.DialOption) (*grpc.ClientConn, error) {
		return grpc.NewClient(s.target.name, slices.Concat(defaults, s.dialOptions, more)...)
	}
	m := &mover{dial: dial}
	resolvers := grpc.WithResolvers(movable{promptDNS{resolver.Get("dns")}, m}, movable{s.target.servers, m})
	conn, err := dial(resolvers, grpc.WithChainUnaryInterceptor(m.intercept))
	if err != nil {
		return nil, fmt.Errorf("ddq: address %q: %w", s.address, err)
	}
	calls := newClassifier(conn, s)
	calls.ofWorker = forWorker
	return &Client{conn, ddqv1.NewDelayQueueServiceClient(calls), s}, nil
}

// Conn returns the connection for the stubs of package ddqv1. It sends the token, and does not retry.
func (c *Client) Conn() *grpc.ClientConn { return c.conn }

// Close stops every [Client.Work] without a grace period, and waits up to 15 s while finished tasks
// are acked and the others are stopped. It then closes the connection, and calls in flight fail.
//
// The library handles no signals. End the context of Work at the first, and call Close at the second.
func (c *Client) Close() error {
	c.mutex.Lock()
	c.beginClose()
	c.mutex.Unlock()
	c.workers.Wait()
	return c.conn.Close()
}

// addWorker makes Close wait for one more worker. It returns false after Close.
func (s *shared) addWorker() bool {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if s.closing.Err() != nil {
		return false
	}
	s.workers.Add(1)
	return true
}

func (o *Options) readEnvironment() error {
	o.Address = cmp.Or(o.Address, os.Getenv("DDQ_ADDRESS"), "127.0.0.1:50051")
	if !o.configHasAuthorities() {
		o.TLSCA = cmp.Or(o.TLSCA, os.Getenv("DDQ_TLS_CA"))
	}
	if !o.configHasCertificate() {
		o.TLSCert = cmp.Or(o.TLSCert, os.Getenv("DDQ_TLS_CERT"))
		o.TLSKey = cmp.Or(o.TLSKey, os.Getenv("DDQ_TLS_KEY"))
	}
	if o.Token == "" && o.TokenFile == "" {
		o.Token, o.TokenFile = os.Getenv("DDQ_TOKEN"), os.Getenv("DDQ_TOKEN_FILE")
	}
	for name, field := range map[string]*bool{"DDQ_TLS": &o.TLS, "DDQ_PLAIN_TOKEN": &o.PlainToken} {
		switch value := os.Getenv(name); strings.ToLower(value) {
		case "1", "true", "yes", "on":
			*field = true
		case "", "0", "false", "no", "off":
		default:
			return fmt.Errorf("ddq: %s is %q; give true or false", name, value)
		}
	}
	o.TLS = o.TLS || o.TLSCA != "" || o.TLSCert != "" || o.TLSConfig != nil
	return nil
}
