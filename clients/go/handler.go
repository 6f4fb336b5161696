package ddq

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"runtime/debug"
	"strings"
	"sync/atomic"
	"time"

	"ddq/ddqv1"
)

// A Job is one attempt of a task.
type Job struct {
	Topic, ID, Key string
	Payload        []byte
	Headers        map[string]string
	Attempt        int // starts at 1
	DueTime        time.Time
	Deadline       time.Time // the latest start that ExpireAfter allows, by the store's clock; zero without it
	IsLastAttempt  bool      // the retry policy allows no further attempt, so a failure is final

	KeyLimit int    `json:",omitzero"` // 0 if the task has no limit
	Result   []byte `json:",omitzero"` // for a test of a handler to read; nil until SetResult
}

// SetResult sets the data that [Client.Wait] returns, which is stored with the ack. Call it before
// the handler returns, on the job that the worker passed and not on a copy. The data is copied, and
// the last call counts. SetResult is not safe for concurrent use.
//
// An attempt that does not succeed stores nothing. A result above 64 KiB or the server's budget is
// dropped, and the task still succeeds.
func (j *Job) SetResult(data []byte) { j.Result = append([]byte{}, data...) }

func newJob(task *ddqv1.Task) *Job {
	job := &Job{
		Topic: task.Topic, ID: task.Id, Key: task.GetKey(), Payload: task.Payload, Headers: task.Headers,
		Attempt: int(task.Attempt), DueTime: task.DueTime.AsTime(), IsLastAttempt: isLastAttempt(task),
		KeyLimit: int(task.GetKeyLimit()),
	}
	if task.Deadline != nil {
		job.Deadline = task.Deadline.AsTime()
	}
	return job
}

func isLastAttempt(task *ddqv1.Task) bool {
	limit := task.RetryPolicy.GetMaxAttempts()
	return limit > 0 && task.Attempt >= limit
}

// A Handler runs a job. Returning nil acks the task. An error or a panic fails the attempt, and
// the task's retry policy applies; see also [RetryAfter], [Snooze] and [DeadLetter]. A test
// reads the outcome with [OutcomeOf].
//
// The deadline of ctx is that of max_run. The handler must return when ctx ends; [context.Cause] is
// then [ErrLeaseLost], [ErrMaxRun] or [ErrStopped], and the result is ignored. Only a handler that
// never watched ctx, and so has done all its work, can still succeed.
type Handler func(ctx context.Context, job *Job) error

var (
	// ErrMaxRun means that the handler ran for too long. The attempt fails.
	ErrMaxRun = errors.New("the handler ran longer than max_run")
	// ErrStopped means that the worker's grace period is over. The attempt does not count, unless
	// it is the only one that the task allows.
	ErrStopped = errors.New("the worker is stopping")
)

// RetryAfter fails the attempt, and replaces the retry policy's backoff with the delay.
// A negative delay counts as 0.
func RetryAfter(delay time.Duration, err error) error {
	return &failure{err: err, delay: new(max(delay, 0))}
}

// Snooze runs the task again after the delay, without using an attempt.
// A delay below 1 ms, or a negative delay, counts as 1 ms.
func Snooze(delay time.Duration) error {
	return &failure{err: errors.New("snoozed"), delay: new(max(delay, time.Millisecond)), snooze: true}
}

// DeadLetter fails the task for good, even if it has attempts left.
func DeadLetter(err error) error { return &failure{err: err, dead: true} }

// A failure says how to settle a task that is not to be acked.
type failure struct {
	err          error
	delay        *time.Duration
	snooze, dead bool
}

func (f *failure) Error() string {
	if f.err == nil {
		return "no reason given"
	}
	return fmt.Sprint(f.err)
}

func (f *failure) Unwrap() error { return f.err }

// report returns the error as the server stores it.
func (f *failure) report() string {
	text := f.Error()
	return strings.ToValidUTF8(text[:min(len(text), 2048)], "?")
}

// A result is how a handler ended. After a success, stopped and failed are nil.
type result struct {
	stopped error
	failed  *failure
	data    []byte // of Job.SetResult
}

// invoke calls the handler and sends its result, even after a panic or runtime.Goexit.
func invoke(ctx context.Context, handler Handler, job *Job, done chan<- result) {
	watched := &watchedContext{Context: ctx}
	failed := &failure{err: errors.New("the handler called runtime.Goexit")}
	defer func() {
		if value := recover(); value != nil {
			failed = &failure{err: fmt.Errorf("panic: %s\n%s", panicText(value), debug.Stack())}
		}
		stopped := context.Cause(ctx)
		// A timer that the handler derived from the deadline can fire before that of ctx.
		if deadline, ok := ctx.Deadline(); ok && stopped == nil && time.Until(deadline) <= 0 {
			stopped = ErrMaxRun
		}
		if failed == nil && !watched.seen.Load() {
			stopped = nil
		}
		done <- result{stopped, failed, job.Result}
		close(done)
	}()
	failed = failureOf(handler(watched, job))
}

// panicText describes a panic's value without its fields or elements, which may hold credentials.
func panicText(value any) string {
	switch value.(type) {
	case error, fmt.Stringer:
		return fmt.Sprint(value)
	}
	switch reflect.TypeOf(value).Kind() {
	case reflect.Struct, reflect.Pointer, reflect.Map, reflect.Slice, reflect.Array:
		return fmt.Sprintf("a value of type %T", value)
	}
	return fmt.Sprint(value)
}

// A watchedContext records whether its handler can have noticed its end.
type watchedContext struct {
	context.Context
	seen atomic.Bool
}

func (c *watchedContext) Done() <-chan struct{} {
	c.seen.Store(true)
	return c.Context.Done()
}

func (c *watchedContext) Deadline() (time.Time, bool) {
	c.seen.Store(true)
	return c.Context.Deadline()
}

func (c *watchedContext) Err() error {
	err := c.Context.Err()
	if err != nil {
		c.seen.Store(true)
	}
	return err
}
