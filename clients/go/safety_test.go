package ddq

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"ddq/ddqv1"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"
)

// edited changes each lease that a queue grants.
func edited(answer answerFunc, edit func(*ddqv1.LeasedTask)) answerFunc {
	return func(ctx context.Context, request any, number int) (any, error) {
		reply, err := answer(ctx, request, number)
		if reply, ok := reply.(*ddqv1.RetrieveResponse); ok {
			for _, task := range reply.Tasks {
				edit(task)
			}
		}
		return reply, err
	}
}

func released(server *fake) (ids []string) {
	for _, request := range sent[*ddqv1.ReleaseRequest](server, "Release") {
		ids = append(ids, request.Id)
	}
	return slices.Sorted(slices.Values(ids))
}

func TestHungHandlersLoseTheirSlotsUpToALimit(t *testing.T) {
	t.Parallel()
	const slots = hungMax + 1
	client, server := serve(t, Options{}, queue(time.Hour, nil, slices.Repeat([]string{"hangs"}, slots)...))
	finish := make(chan bool)
	defer work(t, client, WorkerOptions{Concurrency: slots, MaxRun: time.Millisecond}, func(ctx context.Context, _ *Job) error {
		<-finish
		return ctx.Err()
	})()
	eventually(t, "polls for all slots but one", func() bool {
		var most uint32
		polls := sent[*ddqv1.RetrieveRequest](server, "Retrieve")
		for _, poll := range polls[max(0, len(polls)-slots):] {
			most = max(most, poll.MaxTasks)
		}
		return len(polls) > 2*slots && most == hungMax
	})
	equal(t, "nacks while the handlers run", len(sent[*ddqv1.NackRequest](server, "Nack")), 0)
	close(finish)
	eventually(t, "all nacks", func() bool { return len(sent[*ddqv1.NackRequest](server, "Nack")) == slots })
	equal(t, "error", sent[*ddqv1.NackRequest](server, "Nack")[0].Verdict.Error, "the handler ran longer than max_run (1ms)")
}

func TestCloseAcksFinishedTasksAndReleasesTheOthers(t *testing.T) {
	client, server := serve(t, Options{}, queue(time.Hour, nil, "finishes", "watches"))
	var started sync.WaitGroup
	started.Add(2)
	stopped := make(chan bool)
	stop := work(t, client, WorkerOptions{Grace: time.Hour}, func(ctx context.Context, job *Job) error {
		started.Done()
		if job.ID == "watches" {
			<-ctx.Done()
			close(stopped)
		}
		<-stopped
		return nil
	})
	started.Wait()
	equal(t, "error of Close", client.Close(), nil)
	equal(t, "acked and released", fmt.Sprint(acked(server), released(server)), "[finishes] [watches]")
	stop()
}

func TestALateLeaseOrAnOverdueTaskDoesNotStart(t *testing.T) {
	for name, edit := range map[string]func(*ddqv1.LeasedTask){
		"late": func(l *ddqv1.LeasedTask) {
			l.LeaseRemaining = durationpb.New(30 * time.Millisecond)
			time.Sleep(30 * time.Millisecond)
		},
		"overdue": func(l *ddqv1.LeasedTask) {
			l.Receipt, l.Task.Deadline = &ddqv1.Receipt{StoreTime: &timestamppb.Timestamp{Seconds: 7}}, &timestamppb.Timestamp{Seconds: 7, Nanos: 1e7}
			time.Sleep(10 * time.Millisecond)
		},
	} {
		t.Run(name, func(t *testing.T) {
			answer := edited(queue(time.Hour, nil, "a"), edit)
			client, server := serve(t, Options{}, func(ctx context.Context, request any, number int) (any, error) {
				if _, ok := request.(*ddqv1.ExtendRequest); !ok {
					return answer(ctx, request, number)
				} else if name == "late" {
					return nil, rejection(codes.FailedPrecondition, ErrLeaseLost).Err()
				}
				return &ddqv1.ExtendResponse{
					Result:  &ddqv1.ExtendResult{LeaseRemaining: durationpb.New(time.Hour)},
					Receipt: &ddqv1.Receipt{StoreTime: &timestamppb.Timestamp{Seconds: 8}},
				}, nil
			})
			defer work(t, client, WorkerOptions{}, succeed)()
			eventually(t, "a result", func() bool { return len(released(server))+len(acked(server)) > 0 })
			equal(t, "acks", len(acked(server)), 0)
		})
	}
}

func TestALeaseOfUnknownAgeStartsAfterAHeartbeat(t *testing.T) {
	client, server := serve(t, Options{}, edited(queue(time.Hour, nil, "a"), func(l *ddqv1.LeasedTask) {
		l.LeaseRemaining = durationpb.New(time.Microsecond)
	}))
	defer work(t, client, WorkerOptions{}, succeed)()
	eventually(t, "a result", func() bool { return len(released(server))+len(acked(server)) > 0 })
	equal(t, "acks", len(acked(server)), 1)
}

func TestAJobHasItsLimits(t *testing.T) {
	client, _ := serve(t, Options{}, edited(queue(time.Hour, nil, "a"), func(l *ddqv1.LeasedTask) {
		l.MaxRun, l.Task.Deadline = durationpb.New(time.Hour), &timestamppb.Timestamp{Seconds: 7}
		l.Task.Attempt, l.Task.RetryPolicy = 2, &ddqv1.RetryPolicy{MaxAttempts: new(uint32(2))}
	}))
	jobs := make(chan *Job, 1)
	defer work(t, client, WorkerOptions{MaxRun: 9 * time.Hour}, func(ctx context.Context, job *Job) error {
		deadline, _ := ctx.Deadline()
		equal(t, "the topic's max_run", time.Until(deadline).Round(time.Hour), time.Hour)
		jobs <- job
		return nil
	})()
	var job Job
	equal(t, "JSON", json.Unmarshal(must(json.Marshal(<-jobs)), &job), nil)
	equal(t, "limits", fmt.Sprint(job.Deadline.Unix(), job.IsLastAttempt), "7 true")
}

func TestWhichTasksAreSuspects(t *testing.T) {
	for _, c := range []struct {
		attempt, limit uint32
		lastError      string
		want           bool
	}{
		{3, 5, "the lease of attempt 2 expired", true},
		{2, 2, "the lease of attempt 1 expired", true},
		{3, 5, "max_run\nthe event loop was blocked, by this task or another", true},
		{2, 5, "the lease of attempt 1 expired", false},
		{4, 5, "the lease of attempt 2 expired", false},
		{1, 1, blockedNote, false},
	} {
		task := &ddqv1.Task{Attempt: c.attempt, LastError: c.lastError, RetryPolicy: &ddqv1.RetryPolicy{MaxAttempts: &c.limit}}
		equal(t, fmt.Sprint(c), lease{LeasedTask: &ddqv1.LeasedTask{Task: task}}.isSuspect(), c.want)
	}
}

func TestOneSuspectRunsAtATimeAmongAllWorkersOfAClient(t *testing.T) {
	t.Parallel()
	var later atomic.Bool
	first, second := queue(time.Hour, nil, "healthy-1", "suspect-1", "suspect-2"), queue(time.Hour, nil, "suspect-3", "healthy-2")
	client, server := serve(t, Options{}, edited(func(ctx context.Context, request any, number int) (any, error) {
		if poll, ok := request.(*ddqv1.RetrieveRequest); ok && !later.Load() && poll.MaxTasks < 3 {
			return &ddqv1.RetrieveResponse{}, nil // The first three must arrive together.
		} else if later.Load() {
			return second(ctx, request, number)
		}
		return first(ctx, request, number)
	}, func(l *ddqv1.LeasedTask) {
		if l.Task.Id[0] == 's' {
			l.Task.Attempt, l.Task.LastError = 3, "the lease of attempt 2 expired"
		}
	}))
	started, finish := make(chan string, 5), make(chan bool)
	handler := func(_ context.Context, job *Job) error {
		started <- job.ID
		<-finish
		return nil
	}
	defer work(t, client, WorkerOptions{}, handler)()
	equal(t, "first", <-started, "suspect-1")
	eventually(t, "two releases", func() bool { return fmt.Sprint(released(server)) == "[healthy-1 suspect-2]" })

	later.Store(true)
	defer work(t, client, WorkerOptions{Concurrency: 1}, handler)()
	defer close(finish)
	equal(t, "next", <-started, "healthy-2")
	eventually(t, "a snooze", func() bool { return len(sent[*ddqv1.SnoozeRequest](server, "Snooze")) == 1 })
	snooze := sent[*ddqv1.SnoozeRequest](server, "Snooze")[0]
	equal(t, "snooze", fmt.Sprint(snooze.Id, " ", snooze.Delay.AsDuration()), "suspect-3 10s")
}

func TestHeartbeatsLeaveAConnectionThatHangs(t *testing.T) {
	t.Parallel()
	var hung string
	var moved atomic.Bool
	answer := queue(3*time.Second, nil, slices.Repeat([]string{"a"}, 100)...)
	client, _ := serve(t, Options{}, func(ctx context.Context, request any, number int) (any, error) {
		from, _ := peer.FromContext(ctx)
		if _, ok := request.(*ddqv1.ExtendRequest); !ok {
			hung = from.Addr.String()
		} else if from.Addr.String() == hung {
			<-ctx.Done()
			return nil, status.FromContextError(ctx.Err()).Err()
		} else {
			moved.Store(true)
		}
		return answer(ctx, request, number)
	})
	defer work(t, client, WorkerOptions{Concurrency: 1, Grace: time.Millisecond}, func(ctx context.Context, _ *Job) error {
		<-ctx.Done()
		return nil
	})()
	eventually(t, "a heartbeat on another connection", moved.Load)
}
