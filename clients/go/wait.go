package ddq

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"time"

	"ddq/ddqv1"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	readPauseMin = 20 * time.Millisecond
	readPauseMax = time.Second
	lastRead     = 50 * time.Millisecond // a long pause ends this long before the deadline
	singleRead   = time.Second           // the limit of a wait that has no time left

	readsInFlight    = 8                     // for all waiters of a client; more would queue in the server, ahead of tasks
	readTurn         = 10 * time.Millisecond // a slower read no longer counts, so a hung shard still allows 800 reads/s
	polledPayloadMax = 4 << 10               // a larger payload is left out of further reads
)

// Wait waits for a task to succeed, and returns the data that its handler gave to [Job.SetResult].
// It polls until ctx ends, or for Options.Timeout if ctx has no deadline. If the deadline has
// already passed, Wait reads the task once, for up to a second.
//
// Without a result, the error is [ErrTaskPending], which wraps the error of ctx, [ErrTaskDead],
// [ErrTaskCancelled], [ErrResultMissing] or [ErrResultDropped]. An unknown id fails at once with
// [ErrTaskNotFound]. Outages are retried; if the task could never be read, the last error is returned.
func (c *Client) Wait(ctx context.Context, topic, id string) ([]byte, error) {
	began := time.Now()
	deadline, isSet := ctx.Deadline()
	if !isSet {
		deadline = began.Add(c.timeout)
	}
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	reading := ctx
	if ctx.Err() == context.DeadlineExceeded {
		reading, cancel = context.WithTimeout(context.WithoutCancel(ctx), singleRead)
		defer cancel()
	}
	var pending *ddqv1.Task
	for {
		endTurn := c.takeReadTurn(ctx)
		task, err := c.readResult(reading, topic, id, pending)
		endTurn()
		switch {
		case err != nil && pending != nil && err.(*Error).retryable:
			e := noResult(ctx, pending)
			if status.Code(err) != e.Code { // Otherwise the end of ctx merely cut the read short.
				e.Message += "; the last read failed: " + err.Error()
			}
			return nil, e
		case err != nil:
			return nil, err
		case task.GetResultStatus() == ddqv1.ResultStatus_RESULT_STATUS_KEPT:
			return task.Result, nil
		case !isPending(task) || !sleep(ctx, readPause(time.Since(began), time.Until(deadline))):
			return nil, noResult(ctx, task)
		}
		pending = task
	}
}

// takeReadTurn waits until a read may start or ctx ends. It returns the function that ends the turn.
func (c *Client) takeReadTurn(ctx context.Context) func() {
	select {
	case c.reads <- struct{}{}:
		end := sync.OnceFunc(func() { <-c.reads })
		timer := time.AfterFunc(readTurn, end)
		return func() { timer.Stop(); end() }
	case <-ctx.Done():
		return func() {}
	}
}

// readResult reads a task, with its result if it has one. last is the previous read, or nil.
func (c *Client) readResult(ctx context.Context, topic, id string, last *ddqv1.Task) (*ddqv1.Task, error) {
	if last.GetPayloadSizeBytes() > polledPayloadMax {
		task, err := c.get(ctx, topic, id, ddqv1.TaskView_TASK_VIEW_BASIC)
		if task.GetResultStatus() != ddqv1.ResultStatus_RESULT_STATUS_KEPT {
			return task, err
		}
	}
	return c.get(ctx, topic, id, ddqv1.TaskView_TASK_VIEW_FULL)
}

// readPause grows with the time waited, so that polling delays a result by at most a half.
func readPause(waited, left time.Duration) time.Duration {
	pause := max(min(waited/2, readPauseMax, left-lastRead), readPauseMin*5/4)
	return pause - rand.N(pause/5)
}

func isPending(task *ddqv1.Task) bool { return task.GetState() < ddqv1.TaskState_TASK_STATE_SUCCEEDED }

// noResult explains why a task has no result.
func noResult(ctx context.Context, task *ddqv1.Task) *Error {
	state := strings.TrimPrefix(task.GetState().String(), "TASK_STATE_")
	e := &Error{Code: codes.FailedPrecondition, Metadata: map[string]string{"state": state, "last_error": task.GetLastError()}}
	var why string
	switch {
	case isPending(task):
		e.Reason, why = ErrTaskPending, "was still "+state+"; wait again, or check the topic's workers"
		e.Code, e.cause = status.FromContextError(ctx.Err()).Code(), ctx.Err()
	case task.State == ddqv1.TaskState_TASK_STATE_DEAD:
		e.Reason, why = ErrTaskDead, "is dead: "+task.LastError
	case task.State != ddqv1.TaskState_TASK_STATE_SUCCEEDED:
		e.Reason, why = ErrTaskCancelled, "is "+state
	case task.GetResultStatus() == ddqv1.ResultStatus_RESULT_STATUS_DROPPED:
		e.Reason, why = ErrResultDropped, "succeeded, but its result was dropped; the worker's log says why"
	default:
		e.Reason, why = ErrResultMissing, "succeeded without a result; set one in the handler, and upgrade any older servers"
	}
	e.Message = fmt.Sprintf("%s/%s %s", task.GetTopic(), task.GetId(), why)
	return e
}
