package ddq

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"ddq/ddqv1"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// A tokenSource fails while it is down. Without an error, it hangs instead.
type tokenSource struct {
	err      error
	needsTLS bool
	isDown   atomic.Bool
	failures atomic.Int32
}

func (s *tokenSource) RequireTransportSecurity() bool { return s.needsTLS }

func (s *tokenSource) GetRequestMetadata(ctx context.Context, _ ...string) (map[string]string, error) {
	if !s.isDown.Load() {
		return nil, nil
	}
	if s.failures.Add(1); s.err != nil {
		return nil, s.err
	}
	<-ctx.Done()
	return nil, ctx.Err()
}

func (s *tokenSource) failFor(duration time.Duration) {
	s.isDown.Store(true)
	time.AfterFunc(duration, func() { s.isDown.Store(false) })
}

var errNoTokenService = errors.New("the token service is down")

// withEachSource runs a test on a fake clock, for each way in which a source can fail.
func withEachSource(t *testing.T, test func(*testing.T, *tokenSource)) {
	for name, err := range map[string]error{
		"plain":         errNoTokenService,
		"denied":        status.Error(codes.PermissionDenied, "down"),
		"unimplemented": status.Error(codes.Unimplemented, "down"),
		"exhausted":     status.Error(codes.ResourceExhausted, "down"),
		"hung":          nil,
	} {
		t.Run(name, func(t *testing.T) { synctest.Test(t, func(t *testing.T) { test(t, &tokenSource{err: err}) }) })
	}
}

func TestAWorkerStartsDuringAnOutageOfItsTokenSource(t *testing.T) {
	withEachSource(t, func(t *testing.T, source *tokenSource) {
		client := dial(t, Options{Address: memory}, inMemory(t, queue(time.Hour, nil, "a")), grpc.WithPerRPCCredentials(source))
		var log strings.Builder
		client.log = slog.New(slog.NewTextHandler(&log, nil))
		source.failFor(40 * time.Second)
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		err := client.Work(ctx, "jobs", func(context.Context, *Job) error { stop(); return nil }, WorkerOptions{Concurrency: 1})
		equal(t, "error of Work", err, nil)
		equal(t, "logged", strings.Contains(log.String(), "the request was not sent"), true)
		equal(t, "the retries pause", source.failures.Load() < 100, true)
	})
}

func TestAResultOutlastsAnOutageOfTheTokenSource(t *testing.T) {
	for name, c := range map[string]struct {
		lease, outage time.Duration
		outcome       error
	}{
		"ack":       {5 * time.Second, 2 * time.Second, nil},
		"late ack":  {5 * time.Minute, 150 * time.Second, nil},
		"nack":      {5 * time.Second, 2 * time.Second, errors.New("failed")},
		"late nack": {5 * time.Minute, 150 * time.Second, errors.New("failed")},
	} {
		t.Run(name, func(t *testing.T) {
			withEachSource(t, func(t *testing.T, source *tokenSource) {
				var results atomic.Int32
				answer := queue(c.lease, func(request any) error {
					switch request.(type) {
					case *ddqv1.BatchAckRequest, *ddqv1.NackRequest:
						results.Add(1)
					case *ddqv1.RetrieveRequest:
						time.Sleep(time.Second / 2)
					}
					return nil
				}, "a")
				client := dial(t, Options{Address: memory}, inMemory(t, answer), grpc.WithPerRPCCredentials(source))
				defer work(t, client, WorkerOptions{Concurrency: 1}, func(context.Context, *Job) error {
					source.failFor(c.outage)
					return c.outcome
				})()
				time.Sleep(c.lease)
				equal(t, "results within the lease", results.Load(), 1)
			})
		})
	}
}

func TestAHandlerAndItsReleaseOutlastOutagesOfTheTokenSource(t *testing.T) {
	withEachSource(t, func(t *testing.T, source *tokenSource) {
		var releases atomic.Int32
		answer := queue(30*time.Second, func(request any) error {
			if _, ok := request.(*ddqv1.ReleaseRequest); ok {
				releases.Add(1)
			}
			return nil
		}, "a")
		client := dial(t, Options{Address: memory}, inMemory(t, answer), grpc.WithPerRPCCredentials(source))
		stop := work(t, client, WorkerOptions{Concurrency: 1, Grace: time.Second}, func(ctx context.Context, _ *Job) error {
			source.failFor(25 * time.Second)
			<-ctx.Done()
			equal(t, "cause", context.Cause(ctx), ErrStopped)
			return ctx.Err()
		})
		time.Sleep(time.Minute)
		source.failFor(3 * time.Second)
		stop()
		equal(t, "releases", releases.Load(), 1)
	})
}

func TestARejectionAfterAnOutageOfTheTokenSourceEndsTheWorker(t *testing.T) {
	withEachSource(t, func(t *testing.T, source *tokenSource) {
		proxy := inMemory(t, queue(0, func(any) error { return status.Error(codes.Unauthenticated, "expired") }))
		client := dial(t, Options{Address: memory}, proxy, grpc.WithPerRPCCredentials(source))
		source.failFor(3 * time.Second)
		err := client.Work(t.Context(), "jobs", succeed, WorkerOptions{})
		equal(t, "error", err.Error(), "UNAUTHENTICATED: expired")
	})
}

func TestCredentialsThatLackTLSEndTheWorker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		secure := grpc.WithDefaultCallOptions(grpc.PerRPCCredentials(&tokenSource{needsTLS: true}))
		ctx, cancel := context.WithTimeout(t.Context(), patience)
		defer cancel()
		err := dial(t, Options{Address: memory}, inMemory(t, queue(0, nil)), secure).Work(ctx, "jobs", succeed, WorkerOptions{})
		equal(t, "reported", errors.Is(err, ErrUnauthenticated), true)
	})
}

func TestAPlainCallDoesNotWaitForTheTokenSource(t *testing.T) {
	source := &tokenSource{err: errNoTokenService}
	source.isDown.Store(true)
	client := dial(t, Options{Address: memory, Timeout: 5 * time.Second}, inMemory(t, queue(0, nil)), grpc.WithPerRPCCredentials(source))
	_, err := client.Enqueue(t.Context(), "jobs", Task{})
	equal(t, "reason", errors.Is(err, ErrUnauthenticated), true)
	equal(t, "code", err.(*Error).Code, codes.Unauthenticated)
	equal(t, "tries", source.failures.Load(), 1)
}
