package ddq

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"ddq/ddqv1"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"
)

const (
	batchMaxItems = 1000
	batchMaxBytes = 3 << 20
	keyLimitMax   = 1000
)

// A Task is to be enqueued. All fields are optional; ddqv1.TaskSpec gives their limits.
type Task struct {
	ID            string // enqueueing the same id and content again adds nothing; the default is random
	Payload       []byte
	Headers       map[string]string
	Delay         time.Duration
	DueTime       time.Time     // instead of Delay
	Key           string        // names a group of tasks for CancelByKey
	ExpireAfter   time.Duration // how late the task may start
	Retry         *ddqv1.RetryPolicy
	OnConflict    ddqv1.OnConflict
	DebounceLimit time.Duration // required with DEBOUNCE, and optional with DEBOUNCE_OR_FOLLOW

	// KeyLimit is how many tasks with this Key may be leased at once, up to 1,000; 0 means no limit.
	// It needs a topic with one shard, and is no lock: a handler whose lease is lost may still run.
	KeyLimit int `json:",omitzero"`
}

// Enqueued is the result for one task.
type Enqueued struct {
	ID      string // set after an error too: enqueue with this id again to resolve an unknown outcome
	Created bool   // false if the id existed, also after a retry of this call
	DueTime time.Time
	Err     error

	// IsSuccessor means that ON_CONFLICT_DEBOUNCE_OR_FOLLOW found the id running. The new task is
	// due at DueTime, or when that attempt ends if that is later.
	IsSuccessor bool
}

// Enqueue adds one task, and creates the topic if necessary.
//
// By default, the id of a cancelled, purged or dead task fails with [ErrTaskIDConflict]; set
// OnConflict to REPLACE_IF_FINISHED to schedule it again. The call still succeeds if its own earlier
// attempt may have created that task. The id of a succeeded task with equal content schedules nothing.
func (c *Client) Enqueue(ctx context.Context, topic string, task Task) (Enqueued, error) {
	item, err := task.item()
	if err != nil {
		return enqueued(item.Task, nil, nil, err), err
	}
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	reply, err := call(ctx, c, rpc{"Enqueue", true}, c.stub.Enqueue, &ddqv1.EnqueueRequest{
		Topic: topic, Task: item.Task, OnConflict: item.OnConflict, DebounceLimit: item.DebounceLimit,
		RequestId: requestID(item),
	})
	result := enqueued(item.Task, reply.GetResult(), reply.GetKnownOptions(), err)
	return result, result.Err
}

// EnqueueBatch adds tasks in as few requests as the limits allow. It is not atomic: it returns a
// result for each task, in order, and the first of their errors. Options.Timeout limits the whole batch.
// Each id is treated as by [Client.Enqueue].
func (c *Client) EnqueueBatch(ctx context.Context, topic string, tasks []Task) ([]Enqueued, error) {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	results := make([]Enqueued, len(tasks))
	var items []*ddqv1.BatchEnqueueItem
	var targets []*Enqueued
	var size int
	for i, task := range tasks {
		item, err := task.item()
		if results[i] = enqueued(item.Task, nil, nil, err); err != nil {
			continue
		}
		if len(items) == batchMaxItems || (len(items) > 0 && size+proto.Size(item) > batchMaxBytes) {
			c.enqueueItems(ctx, topic, items, targets)
			items, targets, size = nil, nil, 0
		}
		items, targets, size = append(items, item), append(targets, &results[i]), size+proto.Size(item)
	}
	if len(items) > 0 {
		c.enqueueItems(ctx, topic, items, targets)
	}
	if i := slices.IndexFunc(results, func(r Enqueued) bool { return r.Err != nil }); i >= 0 {
		return results, fmt.Errorf("task %s: %w", results[i].ID, results[i].Err)
	}
	return results, nil
}

func (c *Client) enqueueItems(ctx context.Context, topic string, items []*ddqv1.BatchEnqueueItem, targets []*Enqueued) {
	id := requestID(items...)
	errs := c.retry(ctx, rpc{"BatchEnqueue", true}, len(items), func(ctx context.Context, pending []int) (statuses []*status.Status, err error) {
		reply, err := c.stub.BatchEnqueue(ctx, &ddqv1.BatchEnqueueRequest{Topic: topic, Items: pick(items, pending), RequestId: id})
		if len(reply.GetResults()) != len(pending) {
			return nil, err
		}
		for n, i := range pending {
			*targets[i] = enqueued(items[i].Task, reply.Results[n].Result, reply.KnownOptions, nil)
			statuses = append(statuses, status.FromProto(reply.Results[n].Status))
		}
		return statuses, nil
	})
	for i, err := range errs {
		if err != nil {
			*targets[i] = enqueued(items[i].Task, nil, nil, err)
		}
	}
}

func (t Task) item() (*ddqv1.BatchEnqueueItem, error) {
	spec := &ddqv1.TaskSpec{
		Id: cmp.Or(t.ID, rand.Text()), Payload: t.Payload, Headers: t.Headers,
		RetryPolicy: t.Retry, ExpireAfter: optional(t.ExpireAfter),
	}
	item := &ddqv1.BatchEnqueueItem{Task: spec, OnConflict: t.OnConflict, DebounceLimit: optional(t.DebounceLimit)}
	if t.Key != "" {
		spec.Key = &t.Key
	}
	switch {
	case t.KeyLimit < 0 || t.KeyLimit > keyLimitMax:
		return item, invalid(fmt.Sprintf("KeyLimit is %d; give 1 to %d, or 0 for no limit", t.KeyLimit, keyLimitMax))
	case t.KeyLimit > 0 && t.Key == "":
		return item, invalid("KeyLimit is set without a Key; set Key to name the tasks that share the limit")
	case t.KeyLimit > 0:
		spec.KeyLimit = new(uint32(t.KeyLimit))
	}
	switch {
	case t.Delay != 0 && !t.DueTime.IsZero():
		return item, invalid("both Delay and DueTime are set; set only one")
	case t.Delay != 0:
		spec.Schedule = &ddqv1.TaskSpec_Delay{Delay: durationpb.New(t.Delay)}
	case !t.DueTime.IsZero():
		spec.Schedule = &ddqv1.TaskSpec_DueTime{DueTime: timestamppb.New(t.DueTime)}
	}
	return item, nil
}

// requestID returns an id if an item can replace a task. The task's id makes other retries safe.
func requestID(items ...*ddqv1.BatchEnqueueItem) string {
	for _, item := range items {
		if item.OnConflict > ddqv1.OnConflict_ON_CONFLICT_RETURN_EXISTING {
			return rand.Text()
		}
	}
	return ""
}

func enqueued(spec *ddqv1.TaskSpec, result *ddqv1.EnqueueResult, known []string, err error) Enqueued {
	// An earlier attempt of this call may have created the task, which has been cancelled or died since.
	if e, failed := err.(*Error); failed && e.Reason == ErrOutcomeUnknown && e.hasSameContent() {
		dueMs, _ := strconv.ParseInt(e.Metadata["due_ms"], 10, 64)
		return Enqueued{ID: spec.Id, DueTime: time.UnixMilli(dueMs).UTC()}
	}
	if result == nil {
		return Enqueued{ID: spec.Id, Err: err}
	}
	if ignored := ignoredOptions(spec, known); len(ignored) > 0 {
		err = &Error{Reason: ErrOptionIgnored, Code: codes.Unknown, Message: "the server enqueued " + spec.Id +
			" without its " + strings.Join(ignored, " and ") + "; cancel the task if it must not run like that, and upgrade the servers"}
	}
	return Enqueued{spec.Id, result.Created, result.DueTime.AsTime(), err, result.IsSuccessor}
}

// ignoredOptions names the fields of a [Task] that are set, but unknown to the server.
func ignoredOptions(spec *ddqv1.TaskSpec, known []string) (fields []string) {
	if spec.Key != nil && !slices.Contains(known, "key") {
		fields = append(fields, "Key")
	}
	if spec.KeyLimit != nil && !slices.Contains(known, "key_limit") {
		fields = append(fields, "KeyLimit")
	}
	if spec.ExpireAfter != nil && !slices.Contains(known, "expire_after") {
		fields = append(fields, "ExpireAfter")
	}
	return fields
}

// A CancelOption widens a cancel.
type CancelOption int

// RevokeLease also ends a running attempt. Its worker stops the handler at the next lease extension.
const RevokeLease CancelOption = 1

// Cancel cancels a task, which is then never delivered again.
//
// Without [RevokeLease], a running task gives [ErrTaskLeased], but the cancel is still final: the
// attempt goes on, and the task becomes SUCCEEDED if its handler succeeds, and otherwise CANCELLED.
// Its successor is removed, and the error's Metadata then has "successor_removed".
func (c *Client) Cancel(ctx context.Context, topic, id string, options ...CancelOption) error {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	_, err := call(ctx, c, rpc{"Cancel", true}, c.stub.Cancel, &ddqv1.CancelRequest{
		Topic: topic, Id: id, RevokeLease: slices.Contains(options, RevokeLease), RequestId: rand.Text(),
	})
	return err
}

// CancelByKey cancels the tasks of a key, each as [Client.Cancel] does. It returns the number of tasks
// that are cancelled now, and the number of running tasks, whose current attempt is their last.
func (c *Client) CancelByKey(ctx context.Context, topic, key string, options ...CancelOption) (cancelled, running int, err error) {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	request := &ddqv1.CancelByKeyRequest{
		Topic: topic, Key: key, RevokeLease: slices.Contains(options, RevokeLease), RequestId: rand.Text(),
	}
	for began := false; ; began = true {
		reply, err := call(ctx, c, rpc{"CancelByKey", true}, c.stub.CancelByKey, request)
		if e, failed := err.(*Error); failed {
			if began && e.Reason != ErrOutcomeUnknown {
				e = outcomeUnknown(e)
			}
			return cancelled, running, e
		}
		if cancelled, running = int(reply.Cancelled), int(reply.Running); reply.Done {
			return cancelled, running, nil
		}
	}
}

// Reschedule makes a waiting task due after a delay.
func (c *Client) Reschedule(ctx context.Context, topic, id string, delay time.Duration) error {
	schedule := &ddqv1.RescheduleRequest_Delay{Delay: durationpb.New(delay)}
	return c.reschedule(ctx, &ddqv1.RescheduleRequest{Topic: topic, Id: id, Schedule: schedule})
}

// RescheduleAt makes a waiting task due at a time.
func (c *Client) RescheduleAt(ctx context.Context, topic, id string, due time.Time) error {
	schedule := &ddqv1.RescheduleRequest_DueTime{DueTime: timestamppb.New(due)}
	return c.reschedule(ctx, &ddqv1.RescheduleRequest{Topic: topic, Id: id, Schedule: schedule})
}

func (c *Client) reschedule(ctx context.Context, request *ddqv1.RescheduleRequest) error {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	request.RequestId = rand.Text()
	_, err := call(ctx, c, rpc{"Reschedule", true}, c.stub.Reschedule, request)
	return err
}

// Get returns a task, with its payload unless the task is finished, and with any stored result.
func (c *Client) Get(ctx context.Context, topic, id string) (*ddqv1.Task, error) {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	return c.get(ctx, topic, id, ddqv1.TaskView_TASK_VIEW_FULL, 0)
}

func (c *Client) get(ctx context.Context, topic, id string, view ddqv1.TaskView, wait time.Duration) (*ddqv1.Task, error) {
	request := &ddqv1.GetTaskRequest{Topic: topic, Id: id, View: view, Wait: optional(wait)}
	reply, err := call(ctx, c, rpc{"GetTask", false}, c.stub.GetTask, request)
	return reply.GetTask(), err
}

// optional leaves a zero duration unset.
func optional(duration time.Duration) *durationpb.Duration {
	if duration == 0 {
		return nil
	}
	return durationpb.New(duration)
}

func pick[T any](items []T, positions []int) []T {
	picked := make([]T, len(positions))
	for n, i := range positions {
		picked[n] = items[i]
	}
	return picked
}
