package ddq

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"ddq/ddqv1"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

func TestEveryErrorHasItsStatus(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client := dial(t, Options{Address: memory}, inMemory(t, func(_ context.Context, request any, _ int) (any, error) {
			switch request.(type) {
			case *ddqv1.BatchEnqueueRequest:
				item := &ddqv1.BatchEnqueueResult{Status: rejection(codes.AlreadyExists, ErrTaskIDConflict).Proto()}
				return &ddqv1.BatchEnqueueResponse{Results: []*ddqv1.BatchEnqueueResult{item}}, nil
			case *ddqv1.RescheduleRequest:
				return nil, rejection(codes.DataLoss, "DAMAGED").Err()
			}
			return nil, rejection(codes.PermissionDenied, ErrPermissionDenied).Err()
		}))
		ctx := t.Context()
		cancelled, cancel := context.WithCancel(ctx)
		cancel()
		results, ofBatch := client.EnqueueBatch(ctx, "jobs", []Task{{}, {Delay: 1, DueTime: time.Now()}})
		for _, c := range []struct {
			err, is error
			code    codes.Code
			details int
		}{
			{client.Cancel(ctx, "jobs", "a"), ErrPermissionDenied, codes.PermissionDenied, 1},
			{client.Work(ctx, "jobs", succeed, WorkerOptions{}), ErrPermissionDenied, codes.PermissionDenied, 1},
			{client.Reschedule(ctx, "jobs", "a", 0), ErrOutcomeUnknown, codes.DataLoss, 0},
			{client.Cancel(cancelled, "jobs", "a"), context.Canceled, codes.Canceled, 0},
			{ofBatch, ErrTaskIDConflict, codes.AlreadyExists, 1},
			{results[0].Err, ErrTaskIDConflict, codes.AlreadyExists, 1},
			{results[1].Err, ErrInvalidArgument, codes.InvalidArgument, 0},
			{&Error{Reason: ErrTopicFull}, ErrTopicFull, codes.Unknown, 0},
		} {
			for _, err := range []error{c.err, fmt.Errorf("shop: %w", c.err)} {
				equal(t, err.Error(), status.Code(err), c.code)
				equal(t, "details of "+err.Error(), len(status.Convert(err).Details()), c.details)
				equal(t, "Is and As of "+err.Error(), errors.Is(err, c.is) && errors.As(err, new(*Error)), true)
			}
		}
	})
}

func TestALeaseThatTimedOutIsNoTimeoutOfItsHandler(t *testing.T) {
	err := lostLease{context.DeadlineExceeded}
	equal(t, "code", status.Code(err), codes.DeadlineExceeded)
	equal(t, "lost", errors.Is(err, ErrLeaseLost) && !errors.Is(err, context.DeadlineExceeded), true)
}
