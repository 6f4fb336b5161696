package ddq

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"ddq/ddqv1"

	"google.golang.org/grpc"
)

func failsWith(t *testing.T, err, want error, text string) {
	t.Helper()
	if !errors.Is(err, want) || !strings.Contains(fmt.Sprint(err), text) {
		t.Errorf("got %v, want %v with %q", err, want, text)
	}
}

func knowing(options ...string) answerFunc {
	return func(_ context.Context, request any, _ int) (any, error) {
		result := &ddqv1.EnqueueResult{Created: true}
		if _, isBatch := request.(*ddqv1.BatchEnqueueRequest); isBatch {
			return &ddqv1.BatchEnqueueResponse{Results: []*ddqv1.BatchEnqueueResult{{Result: result}}, KnownOptions: options}, nil
		}
		return &ddqv1.EnqueueResponse{Result: result, KnownOptions: options}, nil
	}
}

func TestOnlyAValidKeyLimitIsSent(t *testing.T) {
	client, server := serve(t, Options{}, knowing("key", "key_limit"))
	for _, limit := range []int{-1, 1001, math.MaxInt, math.MinInt + 1} {
		_, err := client.Enqueue(t.Context(), "jobs", Task{Key: "k", KeyLimit: limit})
		failsWith(t, err, ErrInvalidArgument, "give 1 to 1000")
	}
	task := must(FunctionCall("sync", nil))
	task.KeyLimit = 1000
	_, err := client.EnqueueBatch(t.Context(), "jobs", []Task{task})
	failsWith(t, err, ErrInvalidArgument, "set Key")
	task.Key = "k"
	must(client.Enqueue(t.Context(), "jobs", task))
	must(client.Enqueue(t.Context(), "jobs", Task{Key: "k"}))
	requests := sent[*ddqv1.EnqueueRequest](server, "Enqueue")
	equal(t, "limit", requests[0].Task.GetKeyLimit(), 1000)
	equal(t, "no limit", requests[1].Task.KeyLimit, nil)
}

func TestAKeyLimitThatTheServerIgnoresIsAnError(t *testing.T) {
	client, _ := serve(t, Options{}, knowing("key", "expire_after"))
	task := Task{Key: "k", KeyLimit: 1}
	_, err := client.Enqueue(t.Context(), "jobs", task)
	failsWith(t, err, ErrOptionIgnored, "without its KeyLimit;")
	_, err = client.EnqueueBatch(t.Context(), "jobs", []Task{task})
	failsWith(t, err, ErrOptionIgnored, "without its KeyLimit;")
}

// ackTimes is a stub that reports when each batch of acks is sent.
type ackTimes struct {
	ddqv1.DelayQueueServiceClient
	times chan time.Time
}

func (s ackTimes) BatchAck(context.Context, *ddqv1.BatchAckRequest, ...grpc.CallOption) (*ddqv1.BatchAckResponse, error) {
	s.times <- time.Now()
	return &ddqv1.BatchAckResponse{Results: []*ddqv1.BatchAckResult{{}}}, nil
}

func TestTheAckOfALimitedTaskDoesNotWaitForOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		stub := ackTimes{times: make(chan time.Time)}
		w := &worker{
			Client: &Client{stub: stub, shared: &shared{isolation: &isolation{}}}, settling: t.Context(),
			acks: make(chan *pendingAck, 1), hurry: make(chan struct{}, 1),
		}
		go w.sendAcks()
		defer close(w.acks)
		for limit, want := range map[*uint32]time.Duration{nil: linger, new(uint32(2)): 0} {
			task, began := &ddqv1.Task{KeyLimit: limit}, time.Now()
			w.settle(lease{LeasedTask: &ddqv1.LeasedTask{Task: task}}, result{})
			equal(t, "delay", (<-stub.times).Sub(began), want)
			equal(t, "the job's limit", newJob(task).KeyLimit, int(task.GetKeyLimit()))
		}
	})
}
