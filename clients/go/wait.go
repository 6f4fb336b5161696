package ddq

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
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

	polledPayloadMax = 4 << 10 // a larger payload is left out of further reads
)

// Wait waits for a task to succeed, and returns the data that its handler gave to [Job.SetResult].
// It waits until ctx ends, or for Options.Timeout if ctx has no deadline. If the deadline has
// already passed, Wait reads the task once, for up to a second. The server reports the task's end
// at once to up to 64 waiters of a client, and further waiters poll.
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
		mayWait, endTurn := c.takeReadTurn(ctx)
		sent, wait := time.Now(), time.Duration(0)
		if mayWait {
			wait = serverWait(sent.Sub(began), deadline.Sub(sent))
		}
		task, err := c.readResult(reading, topic, id, pending, wait)
		endTurn(err == nil)
		pause := readPause(time.Since(began), time.Until(deadline))
		if wait > 0 && time.Since(sent) >= wait {
			pause = 0 // It has passed on the server.
		}
		switch {
		case err != nil && pending != nil && err.(*Error).retryable:
			e := noResult(ctx, pending)
			if err.(*Error).Code != e.Code { // Otherwise the end of ctx merely cut the read short.
				e.Message += "; the last read failed: " + err.Error()
			}
			return nil, e
		case err != nil:
			return nil, err
		case task.GetResultStatus() == ddqv1.ResultStatus_RESULT_STATUS_KEPT:
			return task.Result, nil
		case !isPending(task) || !sleep(ctx, pause):
			return nil, noResult(ctx, task)
		}
		pending = task
	}
}

// readResult reads a task, with its result if it has one. last is the previous read, or nil.
// The server may wait for the task's end for the time wait.
func (c *Client) readResult(ctx context.Context, topic, id string, last *ddqv1.Task, wait time.Duration) (*ddqv1.Task, error) {
	if last.GetPayloadSizeBytes() > polledPayloadMax {
		task, err := c.get(ctx, topic, id, ddqv1.TaskView_TASK_VIEW_BASIC, wait)
		if task.GetResultStatus() != ddqv1.ResultStatus_RESULT_STATUS_KEPT {
			return task, err
		}
		wait = 0
	}
	return c.get(ctx, topic, id, ddqv1.TaskView_TASK_VIEW_FULL, wait)
}

// serverWait returns the part of a pause that a read asks the server to wait, or 0 near the deadline.
func serverWait(waited, left time.Duration) time.Duration {
	if left < 4*readPauseMin {
		return 0
	}
	return min(readPause(waited, left), left/4)
}

// readPause grows with the time waited, so that polling delays a result by at most a half.
func readPause(waited, left time.Duration) time.Duration {
	pause := max(min(waited/2, readPauseMax, left-lastRead), readPauseMin*5/4)
	return pause - rand.N(pause/5)
}

func isPending(task *ddqv1.Task) bool { return task.GetState() < ddqv1.TaskState_TASK_STATE_SUCCEEDED }

var dropTexts = map[ddqv1.DropCause]string{
	ddqv1.DropCause_DROP_CAUSE_TOO_LARGE:   ": it exceeded 64 KiB; store the data elsewhere, and set a reference",
	ddqv1.DropCause_DROP_CAUSE_NOT_ENCODED: ": the worker could not encode the value; its log names the problem",
	ddqv1.DropCause_DROP_CAUSE_OVER_BUDGET: ": the budget for results was used up; raise the servers' --result-budget-bytes",
	ddqv1.DropCause_DROP_CAUSE_REJECTED:    ": the ack was rejected with it; raise the proxy's limit for the size of a request",
}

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
		e.Reason, why = ErrResultDropped, "succeeded, but its result was dropped"+cmp.Or(dropTexts[task.GetDropCause()], "; the worker's log says why")
	default:
		e.Reason, why = ErrResultMissing, "succeeded without a result; set one in the handler"
	}
	e.Message = fmt.Sprintf("%s/%s %s", task.GetTopic(), task.GetId(), why)
	return e
}
