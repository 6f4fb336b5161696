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

func TestAnErrorHasItsCodeButIsNoStatus(t *testing.T) {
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
		}{
			{client.Cancel(ctx, "jobs", "a"), ErrPermissionDenied, codes.PermissionDenied},
			{client.Work(ctx, "jobs", succeed, WorkerOptions{}), ErrPermissionDenied, codes.PermissionDenied},
			{client.Reschedule(ctx, "jobs", "a", 0), ErrOutcomeUnknown, codes.DataLoss},
			{client.Cancel(cancelled, "jobs", "a"), context.Canceled, codes.Canceled},
			{ofBatch, ErrTaskIDConflict, codes.AlreadyExists},
			{results[0].Err, ErrTaskIDConflict, codes.AlreadyExists},
			{results[1].Err, ErrInvalidArgument, codes.InvalidArgument},
		} {
			for _, err := range []error{c.err, fmt.Errorf("shop: %w", c.err)} {
				_, isStatus := status.FromError(err) // as a gRPC server asks of a handler's error
				equal(t, err.Error()+" is a status", isStatus, false)
				found, _ := errors.AsType[*Error](err)
				equal(t, "code of "+err.Error(), found.Code, c.code)
				equal(t, "reason of "+err.Error(), errors.Is(err, c.is), true)
			}
		}
	})
}

func TestALeaseThatTimedOutIsNoTimeoutOfItsHandler(t *testing.T) {
	err := lostLease{context.DeadlineExceeded}
	equal(t, "code", status.Code(err), codes.Unknown)
	equal(t, "lost", errors.Is(err, ErrLeaseLost) && !errors.Is(err, context.DeadlineExceeded), true)
}
