package ddq

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"ddq/ddqv1"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"
)

// An extender grants 30 s without a network, so that a test can use a fake clock.
type extender struct {
	ddqv1.DelayQueueServiceClient
	t        *testing.T
	requests atomic.Int32
}

func (e *extender) BatchExtend(_ context.Context, request *ddqv1.BatchExtendRequest, _ ...grpc.CallOption) (*ddqv1.BatchExtendResponse, error) {
	e.requests.Add(1)
	reply, ids := &ddqv1.BatchExtendResponse{}, map[string]bool{}
	for _, item := range request.Items {
		result := &ddqv1.BatchExtendResult{}
		switch ids[item.Id] = true; item.Id {
		case "revoked":
			result.Status = rejection(codes.FailedPrecondition, ErrLeaseLost).Proto()
		case "unreachable":
			result.Status = rejection(codes.Unavailable, "STORE_UNREACHABLE").Proto()
		default:
			result.Result = &ddqv1.ExtendResult{LeaseRemaining: durationpb.New(30 * time.Second)}
		}
		reply.Results = append(reply.Results, result)
	}
	equal(e.t, "distinct ids within the limit", min(len(ids), batchMaxItems), len(request.Items))
	return reply, nil
}

func (e *extender) Extend(ctx context.Context, request *ddqv1.ExtendRequest, _ ...grpc.CallOption) (*ddqv1.ExtendResponse, error) {
	reply, _ := e.BatchExtend(ctx, &ddqv1.BatchExtendRequest{Items: []*ddqv1.BatchExtendItem{{Id: request.Id}}})
	if err := fromStatus(status.FromProto(reply.Results[0].Status)); err != nil {
		return nil, err
	}
	return &ddqv1.ExtendResponse{Result: reply.Results[0].Result}, nil
}

func TestLeasesAreExtendedInBatchesAndLostOneByOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server := &extender{t: t}
		w := &worker{running: t.Context(), extending: t.Context()}
		w.heartbeats.Store(&Client{stub: server, shared: &shared{log: slog.New(slog.DiscardHandler)}})
		w.handler = func(ctx context.Context, _ *Job) error { sleep(ctx, 35*time.Second); return nil }
		ids := []string{"twice", "twice", "revoked", "unreachable"}
		for i := range 1500 {
			ids = append(ids, fmt.Sprint(i))
		}
		lostAfter := map[string]time.Duration{"revoked": 10 * time.Second, "unreachable": 29 * time.Second}
		var handlers sync.WaitGroup
		for _, id := range ids {
			time.Sleep(500 * time.Microsecond)
			handlers.Go(func() {
				l := lease{&ddqv1.LeasedTask{Task: &ddqv1.Task{Id: id}}, time.Now(), 30 * time.Second, nil}
				var after time.Duration
				e := w.start(l)
				defer e.end()
				if errors.Is((<-e.done).stopped, ErrLeaseLost) {
					after = time.Since(l.since).Round(time.Second)
				}
				equal(t, id+" is lost after", after, lostAfter[id])
			})
		}
		handlers.Wait()
		equal(t, "few requests, including the retries", server.requests.Load() < 100, true)
	})
}
