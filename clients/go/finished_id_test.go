package ddq

import (
	"context"
	"errors"
	"testing"
	"time"

	"ddq/ddqv1"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Programs build Enqueued without keys, and compare it.
var _ = Enqueued{"a", true, time.Time{}, nil, false} == Enqueued{}

// cancelledID is the answer to an enqueue of a cancelled task's id and content.
func cancelledID() *status.Status {
	return must(status.New(codes.AlreadyExists, "cancelled").WithDetails(&errdetails.ErrorInfo{
		Domain: "ddq.v1", Reason: string(ErrTaskIDConflict),
		Metadata: map[string]string{"same_content": "true", "state": "CANCELLED", "due_ms": "1500"},
	}))
}

func TestACancelledIDFailsUnlessTheCallMayHaveCreatedItsTask(t *testing.T) {
	lost := status.New(codes.Unavailable, "the reply is lost")
	for name, c := range map[string]struct {
		answers []*status.Status
		want    error
	}{
		"first attempt":     {[]*status.Status{cancelledID()}, ErrTaskIDConflict},
		"overloaded":        {[]*status.Status{rejection(codes.ResourceExhausted, "OVERLOADED"), cancelledID()}, ErrTaskIDConflict},
		"store unreachable": {[]*status.Status{rejection(codes.Unavailable, "STORE_UNREACHABLE"), cancelledID()}, ErrTaskIDConflict},
		"lost reply":        {[]*status.Status{lost, cancelledID()}, nil},
		"unknown write":     {[]*status.Status{rejection(codes.Unavailable, "WRITE_OUTCOME_UNKNOWN"), cancelledID()}, nil},
		"other content":     {[]*status.Status{lost, rejection(codes.AlreadyExists, ErrTaskIDConflict)}, ErrOutcomeUnknown},
	} {
		t.Run(name, func(t *testing.T) {
			client, _ := serve(t, Options{}, func(_ context.Context, request any, number int) (any, error) {
				answer := c.answers[number-1]
				if _, isSingle := request.(*ddqv1.EnqueueRequest); isSingle {
					return nil, answer.Err()
				}
				return &ddqv1.BatchEnqueueResponse{Results: []*ddqv1.BatchEnqueueResult{{Status: answer.Proto()}}}, nil
			})
			check := func(result Enqueued, err error) {
				t.Helper()
				if !errors.Is(err, c.want) || !errors.Is(result.Err, c.want) {
					t.Errorf("got %v and %v, want %v", err, result.Err, c.want)
				}
				if c.want == nil {
					equal(t, "result", result, Enqueued{ID: "a", DueTime: time.UnixMilli(1500).UTC()})
				}
			}
			task := Task{ID: "a", Key: "k"} // An error has no known_options, which must not mean that Key was ignored.
			check(client.Enqueue(t.Context(), "jobs", task))
			results, err := client.EnqueueBatch(t.Context(), "jobs", []Task{task})
			check(results[0], err)
		})
	}
}

func TestALostReplyOfOneItemDoesNotExcuseAnother(t *testing.T) {
	client, _ := serve(t, Options{}, func(_ context.Context, _ any, number int) (any, error) {
		first, second := cancelledID(), cancelledID()
		if number == 1 {
			first, second = rejection(codes.Unavailable, "WRITE_OUTCOME_UNKNOWN"), rejection(codes.Unavailable, "STORE_UNREACHABLE")
		}
		return &ddqv1.BatchEnqueueResponse{Results: []*ddqv1.BatchEnqueueResult{{Status: first.Proto()}, {Status: second.Proto()}}}, nil
	})
	results, _ := client.EnqueueBatch(t.Context(), "jobs", []Task{{}, {}})
	equal(t, "first", results[0].Err, nil)
	equal(t, "second conflicts", errors.Is(results[1].Err, ErrTaskIDConflict), true)
}
