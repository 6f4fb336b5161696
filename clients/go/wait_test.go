package ddq

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"ddq/ddqv1"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
)

var (
	readyTask = &ddqv1.Task{State: ddqv1.TaskState_TASK_STATE_READY}
	largeTask = &ddqv1.Task{State: readyTask.State, PayloadSizeBytes: polledPayloadMax + 1}
	keptTask  = &ddqv1.Task{State: ddqv1.TaskState_TASK_STATE_SUCCEEDED, ResultStatus: ddqv1.ResultStatus_RESULT_STATUS_KEPT.Enum(), Result: []byte("data")}
)

func TestWaitSaysAtOnceWhyThereIsNoResult(t *testing.T) {
	dropped := &ddqv1.Task{State: keptTask.State, ResultStatus: ddqv1.ResultStatus_RESULT_STATUS_DROPPED.Enum()}
	for _, c := range []struct {
		task *ddqv1.Task
		want Reason
		text string
	}{
		{&ddqv1.Task{State: ddqv1.TaskState_TASK_STATE_DEAD, LastError: "boom"}, ErrTaskDead, "boom"},
		{&ddqv1.Task{State: ddqv1.TaskState_TASK_STATE_CANCELLED}, ErrTaskCancelled, "is CANCELLED"},
		{&ddqv1.Task{State: ddqv1.TaskState_TASK_STATE_PURGED}, ErrTaskCancelled, "is PURGED"},
		{&ddqv1.Task{State: keptTask.State}, ErrResultMissing, "without a result"},
		{dropped, ErrResultDropped, "dropped"},
		{dropped, ErrResultMissing, "dropped"},
		{nil, ErrTaskNotFound, ""},
	} {
		client, server := serve(t, Options{}, func(context.Context, any, int) (any, error) {
			if c.task == nil {
				return nil, rejection(codes.NotFound, ErrTaskNotFound).Err()
			}
			return &ddqv1.GetTaskResponse{Task: c.task}, nil
		})
		_, err := client.Wait(t.Context(), "jobs", "a")
		failsWith(t, err, c.want, c.text)
		equal(t, "reads", len(sent[*ddqv1.GetTaskRequest](server, "GetTask")), 1)
	}
}

// A timeline is a stub whose task changes once. A nil task stands for an outage.
type timeline struct {
	ddqv1.DelayQueueServiceClient
	before, after *ddqv1.Task
	change        time.Time
	reads         int
}

func (s *timeline) GetTask(ctx context.Context, request *ddqv1.GetTaskRequest, _ ...grpc.CallOption) (*ddqv1.GetTaskResponse, error) {
	s.reads++
	task := s.before
	if time.Now().After(s.change) {
		task = s.after
	}
	if task == nil || ctx.Err() != nil {
		return nil, fromStatus(rejection(codes.Unavailable, "STORE_UNREACHABLE"))
	}
	if request.View != ddqv1.TaskView_TASK_VIEW_FULL {
		task = &ddqv1.Task{State: task.State, ResultStatus: task.ResultStatus}
	}
	return &ddqv1.GetTaskResponse{Task: task}, nil
}

func TestWaitPollsUntilItsDeadline(t *testing.T) {
	const ms, second, minute, unset = time.Millisecond, time.Second, time.Minute, -1
	for name, c := range map[string]struct {
		before, after            *ddqv1.Task
		change, timeout, longest time.Duration
		reads                    int
		want                     error
	}{
		"a quick task":      {readyTask, keptTask, ms, minute, 25 * ms, 2, nil},
		"a large payload":   {largeTask, keptTask, ms, minute, 25 * ms, 3, nil},
		"the last moment":   {readyTask, keptTask, minute - 60*ms, minute, minute, 90, nil},
		"a long outage":     {nil, keptTask, 2 * minute, 3 * minute, 122 * second, 130, nil},
		"no time":           {readyTask, readyTask, 0, 0, 0, 1, ErrTaskPending},
		"no deadline":       {readyTask, readyTask, 0, unset, minute, 90, ErrTaskPending},
		"an outage at last": {readyTask, nil, ms, second, second, 9, ErrTaskPending},
		"no answer":         {nil, nil, 0, second, second, 9, Reason("STORE_UNREACHABLE")},
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			stub := &timeline{before: c.before, after: c.after, change: began.Add(c.change)}
			client := waitingClient(stub)
			ctx, cancel := context.WithTimeout(t.Context(), c.timeout)
			defer cancel()
			if c.timeout == unset {
				ctx = t.Context()
			}
			data, err := client.Wait(ctx, "jobs", "a")
			if failsWith(t, err, c.want, ""); c.want == nil {
				equal(t, name, string(data), "data")
			} else {
				failsWith(t, err, context.DeadlineExceeded, "")
			}
			if time.Since(began) > c.longest || stub.reads > c.reads {
				t.Errorf("%s: took %v and %d reads", name, time.Since(began), stub.reads)
			}
		})
	}
}

func waitingClient(stub ddqv1.DelayQueueServiceClient) *Client {
	reads := make(chan struct{}, readsInFlight)
	return &Client{stub: stub, shared: &shared{timeout: time.Minute, log: slog.New(slog.DiscardHandler), reads: reads}}
}

type slowReads struct {
	ddqv1.DelayQueueServiceClient
	begun atomic.Int32
}

func (s *slowReads) GetTask(context.Context, *ddqv1.GetTaskRequest, ...grpc.CallOption) (*ddqv1.GetTaskResponse, error) {
	s.begun.Add(1)
	time.Sleep(time.Second)
	return &ddqv1.GetTaskResponse{Task: keptTask}, nil
}

func TestWaitersTakeTurnsAndASlowReadLosesItsTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		stub := &slowReads{}
		client := waitingClient(stub)
		var waiters sync.WaitGroup
		for range 20 {
			waiters.Go(func() {
				data, _ := client.Wait(t.Context(), "jobs", "a")
				equal(t, "result", string(data), "data")
			})
		}
		for _, want := range []int32{8, 16, 20} {
			synctest.Wait()
			equal(t, "reads begun", stub.begun.Load(), want)
			time.Sleep(readTurn)
		}
		waiters.Wait()
		equal(t, "reads", stub.begun.Load(), 20)
	})
}

// A holding stub waits as a server does, and responds when its task ends.
type holding struct {
	ddqv1.DelayQueueServiceClient
	end time.Time
}

func (s *holding) GetTask(_ context.Context, request *ddqv1.GetTaskRequest, _ ...grpc.CallOption) (*ddqv1.GetTaskResponse, error) {
	if time.Sleep(min(request.Wait.AsDuration(), time.Until(s.end))); time.Until(s.end) > 0 {
		return &ddqv1.GetTaskResponse{Task: readyTask}, nil
	}
	return &ddqv1.GetTaskResponse{Task: keptTask}, nil
}

func TestAWaiterSpendsItsPausesOnTheServer(t *testing.T) {
	for _, runs := range []time.Duration{time.Millisecond, 3 * time.Second, 59800 * time.Millisecond} {
		synctest.Test(t, func(t *testing.T) {
			stub := &holding{end: time.Now().Add(runs)}
			data, _ := waitingClient(stub).Wait(t.Context(), "jobs", "a")
			equal(t, "result", string(data), "data")
			equal(t, "lateness", time.Since(stub.end), 0)
		})
	}
}

func TestReadsWithoutAResponseDoNotPileUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		stub := &slowReads{}
		client := waitingClient(stub)
		var waiters sync.WaitGroup
		for range 500 {
			waiters.Go(func() {
				data, _ := client.Wait(t.Context(), "jobs", "a")
				equal(t, "result", string(data), "data")
			})
		}
		time.Sleep(time.Second - time.Millisecond)
		if begun := stub.begun.Load(); begun < heldReadsMax || begun > 2*heldReadsMax {
			t.Errorf("%d reads are in flight", begun)
		}
		waiters.Wait()
	})
}

func TestWaitNamesTheCauseOfADrop(t *testing.T) {
	task := &ddqv1.Task{State: keptTask.State, ResultStatus: ddqv1.ResultStatus_RESULT_STATUS_DROPPED.Enum(), DropCause: ddqv1.DropCause_DROP_CAUSE_OVER_BUDGET.Enum()}
	failsWith(t, noResult(t.Context(), task), ErrResultDropped, "--result-budget-bytes")
}
