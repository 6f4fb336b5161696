package ddq

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"ddq/ddqv1"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"
)

// A backlog is a server with numbered tasks, and a worker with one slot, in virtual time.
// After a quick task 0, the second poll brings task 1 for the slot, and 2 to 5 to wait.
type backlog struct {
	size     int
	noExtra  bool                        // as for a topic with limits
	adjust   func(*ddqv1.LeasedTask)     // changes each lease
	fail     func(request any) error     // may also delay the request
	handle   func(context.Context, *Job) // the default returns at once
	releases *status.Status              // of each item

	client         *Client
	mutex          sync.Mutex
	next, acks     int
	asked          []uint32
	started, freed []string // freed has an entry for each request, with its time
}

func (b *backlog) start(t *testing.T, options WorkerOptions) (stop func()) {
	options.Concurrency = cmp.Or(options.Concurrency, 1)
	began := time.Now()
	b.client = dial(t, Options{Address: memory}, inMemory(t, func(ctx context.Context, request any, _ int) (any, error) {
		if b.fail != nil {
			if err := b.fail(request); err != nil {
				return nil, err
			}
		}
		if request, ok := request.(*ddqv1.RetrieveRequest); ok {
			tasks := b.lease(request)
			if tasks == nil {
				sleep(ctx, pollWait)
			}
			return &ddqv1.RetrieveResponse{Tasks: tasks}, nil
		}
		b.mutex.Lock()
		defer b.mutex.Unlock()
		switch request := request.(type) {
		case *ddqv1.BatchAckRequest:
			b.acks += len(request.Items)
		case *ddqv1.BatchReleaseRequest:
			reply, ids := &ddqv1.BatchReleaseResponse{}, ""
			for _, item := range request.Items {
				equal(t, "token", string(item.LeaseToken), item.Id)
				ids, reply.Results = ids+item.Id, append(reply.Results, &ddqv1.BatchReleaseResult{Status: b.releases.Proto()})
			}
			b.freed = append(b.freed, fmt.Sprint(ids, " at ", time.Since(began)))
			return reply, nil
		}
		return queue(time.Hour, nil)(ctx, request, 0)
	}))
	end := work(t, b.client, options, func(ctx context.Context, job *Job) error {
		b.mutex.Lock()
		b.started = append(b.started, job.ID)
		b.mutex.Unlock()
		if b.handle != nil {
			b.handle(ctx, job)
		}
		return nil
	})
	return func() {
		end()
		equal(t, "unsettled leases", b.client.isolation.unsettled.Load(), 0)
	}
}

func (b *backlog) lease(request *ddqv1.RetrieveRequest) (tasks []*ddqv1.LeasedTask) {
	b.mutex.Lock()
	defer b.mutex.Unlock()
	b.asked = append(b.asked, request.ExtraTasks)
	count := request.MaxTasks
	if !b.noExtra {
		count += request.ExtraTasks
	}
	for ; b.next < b.size && len(tasks) < int(count); b.next++ {
		id := strconv.Itoa(b.next)
		task := &ddqv1.LeasedTask{Task: &ddqv1.Task{Id: id}, LeaseToken: []byte(id), LeaseRemaining: durationpb.New(time.Hour)}
		if b.adjust != nil {
			b.adjust(task)
		}
		tasks = append(tasks, task)
	}
	return tasks
}

func (b *backlog) runFor(t *testing.T, duration time.Duration, options WorkerOptions) {
	synctest.Test(t, func(t *testing.T) {
		defer b.start(t, options)()
		time.Sleep(duration)
	})
}

func slowTask(id string, duration time.Duration) func(context.Context, *Job) {
	return func(_ context.Context, job *Job) {
		if job.ID == id {
			time.Sleep(duration)
		}
	}
}

func TestPrefetchFollowsThePaceOfTheHandlers(t *testing.T) {
	for _, c := range []struct {
		options WorkerOptions
		noExtra bool
		each    time.Duration
		most    uint32
	}{
		{WorkerOptions{NoPrefetch: true}, false, 0, 0},
		{WorkerOptions{}, false, 0, extraMax},
		{WorkerOptions{}, true, 0, extraGrowth},
		{WorkerOptions{}, false, 2 * time.Millisecond, 10},
		{WorkerOptions{Prefetch: true}, false, time.Second, 0},
	} {
		b := &backlog{size: 150, noExtra: c.noExtra, handle: func(context.Context, *Job) { time.Sleep(c.each) }}
		b.runFor(t, time.Second+150*c.each, c.options)
		equal(t, fmt.Sprint(c), slices.Max(b.asked), c.most)
		equal(t, "acks and releases", fmt.Sprint(b.acks, b.freed), "150 []")
		for i, id := range b.started {
			equal(t, "order", id, strconv.Itoa(i))
		}
	}
}

func TestOnlyTheOptionPrefetchesForHandlersAbove20ms(t *testing.T) {
	for _, prefetch := range []bool{false, true} {
		b := &backlog{size: 100, handle: func(context.Context, *Job) { time.Sleep(30 * time.Millisecond) }}
		b.runFor(t, time.Second, WorkerOptions{Concurrency: 10, Prefetch: prefetch})
		equal(t, "asked for extra tasks", slices.Max(b.asked) > 0, prefetch)
	}
}

func TestContradictoryPrefetchOptionsAreRejected(t *testing.T) {
	client, _ := serve(t, Options{}, queue(time.Hour, nil))
	err := client.Work(t.Context(), "jobs", succeed, WorkerOptions{Prefetch: true, NoPrefetch: true})
	equal(t, "rejected", is(err, ErrInvalidArgument), true)
}

func TestSlotsDoNotWaitForPolls(t *testing.T) {
	var running, peaks atomic.Int32
	b := &backlog{size: 10_000}
	b.handle = func(context.Context, *Job) {
		if running.Add(1) > 10 {
			peaks.Add(1)
		}
		time.Sleep(5 * time.Millisecond)
		running.Add(-1)
	}
	b.fail = func(any) error { time.Sleep(4 * time.Millisecond); return nil }
	b.runFor(t, time.Second, WorkerOptions{Concurrency: 10})
	equal(t, "starts beyond the slots", peaks.Load(), 0)
	equal(t, fmt.Sprint(b.acks, " of 2,000 possible tasks are enough"), b.acks > 1_900, true)
}

func TestWaitingTasksAreReleasedInOneBatch(t *testing.T) {
	suspect := func(l *ddqv1.LeasedTask) {
		if l.Task.Id == "1" {
			l.Task.Attempt, l.Task.LastError = 3, "the lease of attempt 2 expired"
		}
	}
	slowPoll := func(request any) error {
		if poll, ok := request.(*ddqv1.RetrieveRequest); ok && poll.ExtraTasks > 0 {
			time.Sleep(time.Second)
		}
		return nil
	}
	slow := slowTask("2", time.Second)
	for name, c := range map[string]struct {
		*backlog
		stop time.Duration
		want string
	}{
		"slow handler":   {&backlog{handle: slow}, 5 * time.Second, "[0 1 2] [345 at 100ms]"},
		"revoked":        {&backlog{handle: slow, releases: rejection(codes.Aborted, ErrLeaseLost)}, 5 * time.Second, "[0 1 2] [345 at 100ms]"},
		"stop":           {&backlog{handle: slow}, 30 * time.Millisecond, "[0 1 2] [345 at 30ms]"},
		"stop in a poll": {&backlog{fail: slowPoll}, 30 * time.Millisecond, "[0] [2345 at 1s]"},
		"suspect":        {&backlog{adjust: suspect}, time.Second, "[0 1] [2345 at 0s]"},
	} {
		c.size = 6
		c.runFor(t, c.stop, WorkerOptions{})
		equal(t, name, fmt.Sprint(c.started, c.freed), c.want)
		equal(t, "acks", c.acks, len(c.started))
	}
}

func TestWaitingTasksDoNotStartInTheRoundOfAnotherWorker(t *testing.T) {
	b := &backlog{size: 6}
	b.handle = func(_ context.Context, job *Job) {
		if job.ID == "2" {
			b.client.isolation.begin(1)
		}
	}
	b.runFor(t, time.Second, WorkerOptions{})
	equal(t, "tasks", fmt.Sprint(b.started, b.freed), "[0 1 2] [345 at 0s]")
}

func TestTheReleaseOfWaitingTasksOutlastsAnOutage(t *testing.T) {
	began := sync.OnceValue(time.Now)
	b := &backlog{size: 6, handle: slowTask("1", time.Second), fail: func(request any) error {
		if _, ok := request.(*ddqv1.BatchReleaseRequest); ok && time.Since(began()) < settleTimeout+5*time.Second {
			return status.Error(codes.Unavailable, "down")
		}
		return nil
	}}
	b.runFor(t, settleTimeout+10*time.Second, WorkerOptions{})
	equal(t, "releases", len(b.freed), 1)
}

func TestAWaitingTaskStartsOnlyWithinItsLeaseAndDeadline(t *testing.T) {
	b := &backlog{size: 6, handle: slowTask("1", 50*time.Millisecond)}
	b.adjust = func(l *ddqv1.LeasedTask) {
		switch l.Task.Id {
		case "2":
			l.LeaseRemaining = durationpb.New(40 * time.Millisecond)
		case "4":
			l.Receipt, l.Task.Deadline = &ddqv1.Receipt{StoreTime: timestamppb.Now()}, timestamppb.New(time.Now().Add(40*time.Millisecond))
		}
	}
	b.fail = loseLeases
	b.runFor(t, time.Second, WorkerOptions{})
	equal(t, "started", fmt.Sprint(b.started), "[0 1 3 5]")
}

func TestATaskThatWasRevokedWhileWaitingStopsAtItsFirstHeartbeat(t *testing.T) {
	var cause error
	b := &backlog{size: 3, fail: loseLeases}
	b.adjust = func(l *ddqv1.LeasedTask) { l.LeaseRemaining = durationpb.New(6 * time.Second) }
	b.handle = func(ctx context.Context, job *Job) {
		if job.ID == "2" && !sleep(ctx, 3*time.Second) {
			cause = context.Cause(ctx)
		}
	}
	b.runFor(t, 5*time.Second, WorkerOptions{})
	equal(t, "lost", errors.Is(cause, ErrLeaseLost), true)
	equal(t, "acks", b.acks, 2)
}

func loseLeases(request any) error {
	if _, ok := request.(*ddqv1.ExtendRequest); ok {
		return rejection(codes.Aborted, ErrLeaseLost).Err()
	}
	return nil
}
