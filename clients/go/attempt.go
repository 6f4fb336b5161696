package ddq

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"ddq/ddqv1"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

const (
	requestMaxBytes = 4 << 20
	largeBytes      = 64 << 10
	smallInFlight   = 100
	largeInFlight   = 8
	pageMaxLength   = 80
	closedMessage   = "the client is closed; call Connect for a new one"
	// gRPC's message for call credentials that require TLS. Its code is also that of a failed source.
	needsTLSMessage = "cannot send secure credentials on an insecure connection"
)

// classifier is a connection whose unary calls fail with an *Error.
type classifier struct {
	*grpc.ClientConn
	*shared
	// Each holds a value for a request in flight. Thousands at once would overload the server, and
	// all time out together. Large requests have their own limit, so that small ones can pass them.
	small, large chan struct{}
	ofWorker     bool // a failure of the token source is an outage
}

func newClassifier(conn *grpc.ClientConn, s *shared) classifier {
	return classifier{ClientConn: conn, shared: s, small: make(chan struct{}, smallInFlight), large: make(chan struct{}, largeInFlight)}
}

// send waits for the request's turn and sends it.
func (c classifier) send(ctx context.Context, limit *attemptLimit, method string, request, reply any, options ...grpc.CallOption) error {
	size := int64(proto.Size(request.(proto.Message)))
	var wait time.Duration
	switch request := request.(type) {
	case *ddqv1.RetrieveRequest:
		wait = request.Wait.AsDuration()
	case *ddqv1.ExtendRequest, *ddqv1.BatchExtendRequest: // A lease cannot wait.
	default:
		inFlight := c.small
		if size > largeBytes {
			inFlight = c.large
		}
		select {
		case inFlight <- struct{}{}:
			release := sync.OnceFunc(func() { <-inFlight })
			defer release()
			if limit != nil {
				limit.release = release
			}
		case <-ctx.Done():
			return status.Errorf(status.FromContextError(ctx.Err()).Code(), "the request was not sent: %v", ctx.Err())
		}
	}
	bytes := c.bytesInFlight.Add(size)
	defer c.bytesInFlight.Add(-size)
	send := func(ctx context.Context) error { return c.ClientConn.Invoke(ctx, method, request, reply, options...) }
	if limit != nil {
		return limit.run(ctx, wait+limit.next(c.replyWait, bytes), send)
	}
	return send(ctx)
}

func (c classifier) Invoke(ctx context.Context, method string, request, reply any, options ...grpc.CallOption) error {
	call, isRetried := ctx.Value(callStateKey{}).(*callState)
	// The server may work on a CancelByKey for half of the call's timeout.
	if _, isLong := request.(*ddqv1.CancelByKeyRequest); isLong || !isRetried {
		return c.attempt(ctx, nil, method, request, reply, options...)
	}
	// A retry returns the same leases, and an open first attempt could lease later.
	if _, isPoll := request.(*ddqv1.RetrieveRequest); isPoll {
		return c.attempt(ctx, &call.limit, method, request, reply, options...)
	}
	return c.hedged(ctx, call, method, request, reply.(proto.Message), options)
}

// attempt sends a request once, and classifies its error. The limit may be nil.
func (c classifier) attempt(ctx context.Context, limit *attemptLimit, method string, request, reply any, options ...grpc.CallOption) error {
	var server peer.Peer
	sent := c.token.latest()
	if limit != nil {
		limit.awaitsToken.Store(false) // The attempts of a poll share their limit.
	}
	err := c.send(ctx, limit, method, request, reply, append(slices.Clip(options), grpc.Peer(&server))...)
	if err == nil {
		c.hasAnswered.Store(true)
		return nil
	}
	e := fromStatus(status.Convert(err))
	// gRPC appends the error page of a proxy, which every retry would log.
	if summary, page, _ := strings.Cut(e.Message, "\ndata: "); len(page) > pageMaxLength {
		e.Message = fmt.Sprintf("%s: %.*s...", summary, pageMaxLength, page)
	}
	message := request.(proto.Message)
	switch {
	case err == errNoReply:
		e.Code = codes.DeadlineExceeded
	case c.ofWorker && limit != nil && limit.awaitsToken.Load() && !strings.Contains(e.Message, needsTLSMessage):
		// The status is the token source's, so it says nothing about the worker or its tasks.
		e = &Error{Reason: ErrNotConnected, Code: e.Code, Message: "the request was not sent: " + e.Message,
			definite: true, retryable: true, lacksToken: true}
	case lacksRoute(e):
		e.retryable = c.hasAnswered.Load()
	case e.Reason == ErrUnauthenticated:
		e.retryable = c.token.reload() != sent
	case e.Reason != ErrTransport:
	case proto.Size(message) > requestMaxBytes:
		e = invalid("the request exceeds 4 MiB; store large data elsewhere and enqueue a reference")
		e.Reason = ErrPayloadTooLarge
	case server.Addr == nil:
		e.Reason, e.definite = ErrNotConnected, true
		e.Message += fmt.Sprintf(" (address %q)", c.address)
		if c.target.mistake != nil {
			e.Message += ": " + c.target.mistake.Error()
		}
		e.Message += closedAtOnceHint(e.Message, c.transport.Info().SecurityProtocol == "tls")
	case strings.Contains(e.Message, "from server: 502"):
		e.Message += "; the server behind the proxy may be down, or " + atConnectionLimit
	case strings.Contains(e.Message, "RST_STREAM"): // gRPC reports some resets as RESOURCE_EXHAUSTED.
		e.retryable = true
	case e.Code == codes.Internal:
		if _, err := proto.Marshal(message); err != nil {
			e = invalid(err.Error())
		}
	}
	if e.retryable && c.GetState() == connectivity.Shutdown {
		e.Message, e.retryable = closedMessage, false
	}
	return e
}

// lacksRoute reports whether a proxy answered that it has no route to ddq, as during a deployment.
// Envoy sends no message, and other proxies HTTP 404. A server that lacks a method says so.
func lacksRoute(e *Error) bool {
	return e.Reason == ErrUnimplemented && (e.Message == "" || strings.Contains(e.Message, "from server: 404"))
}
