package ddq

import (
	"context"
	"log/slog"
	"net"
	"path"
	"sync"
	"testing"
	"time"

	"ddq/ddqv1"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

const patience = time.Minute

// A fake is a server that records its requests, and answers them one at a time with a function.
// It rejects ReportWorker, which a worker must tolerate.
type fake struct {
	mutex    sync.Mutex
	requests map[string][]any
}

type answerFunc func(ctx context.Context, request any, number int) (any, error)

func serve(t *testing.T, options Options, answer answerFunc, more ...grpc.ServerOption) (*Client, *fake) {
	f := &fake{requests: map[string][]any{}}
	server := grpc.NewServer(append(more, grpc.ChainUnaryInterceptor(
		func(ctx context.Context, request any, info *grpc.UnaryServerInfo, _ grpc.UnaryHandler) (any, error) {
			f.mutex.Lock()
			defer f.mutex.Unlock()
			method := path.Base(info.FullMethod)
			f.requests[method] = append(f.requests[method], request)
			if method == "ReportWorker" {
				return nil, status.Error(codes.Unimplemented, "unknown method")
			}
			return answer(ctx, request, len(f.requests[method]))
		}))...)
	ddqv1.RegisterDelayQueueServiceServer(server, ddqv1.UnimplementedDelayQueueServiceServer{})
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	go server.Serve(listener)
	t.Cleanup(server.Stop)
	options.Address, options.Logger = listener.Addr().String(), slog.New(slog.DiscardHandler)
	client := must(Connect(options))
	client.isolation = &isolation{} // The suspects of one test must not pause the others.
	t.Cleanup(func() { client.Close() })
	return client, f
}

func sent[Request proto.Message](f *fake, method string) (requests []Request) {
	f.mutex.Lock()
	defer f.mutex.Unlock()
	for _, request := range f.requests[method] {
		requests = append(requests, request.(Request))
	}
	return requests
}

func rejection(code codes.Code, reason Reason) *status.Status {
	return must(status.New(code, "rejected").WithDetails(&errdetails.ErrorInfo{Domain: "ddq.v1", Reason: string(reason)}))
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func equal[T comparable](t *testing.T, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("%s: got %v, want %v", what, got, want)
	}
}

func eventually(t *testing.T, what string, condition func() bool) {
	t.Helper()
	for deadline := time.Now().Add(patience); !condition(); time.Sleep(2 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("timed out waiting for %s", what)
		}
	}
}
