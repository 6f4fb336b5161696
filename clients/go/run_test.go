package ddq

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"ddq/ddqv1"

	"google.golang.org/protobuf/types/known/durationpb"
)

// oneTask is a backlog of one task with a lease of 30 s. It records the requests about that lease.
type oneTask struct {
	backlog
	recording sync.Mutex
	extended  time.Time
	ends      []string
}

func newOneTask(maxAttempts uint32, handle func(context.Context, *Job)) *oneTask {
	o := &oneTask{}
	o.size, o.handle = 1, handle
	o.adjust = func(l *ddqv1.LeasedTask) {
		l.Task.Attempt, l.Task.RetryPolicy = maxAttempts, &ddqv1.RetryPolicy{MaxAttempts: &maxAttempts}
		l.LeaseRemaining = durationpb.New(30 * time.Second)
	}
	o.fail = func(request any) error {
		o.recording.Lock()
		defer o.recording.Unlock()
		switch request := request.(type) {
		case *ddqv1.ExtendRequest:
			o.extended = time.Now()
		case *ddqv1.ReleaseRequest:
			o.ends = append(o.ends, "release")
		case *ddqv1.NackRequest:
			o.ends = append(o.ends, request.Verdict.Error)
		}
		return nil
	}
	return o
}

func TestAStopReleasesNoStartedTaskWithOneAttempt(t *testing.T) {
	for maxAttempts, want := range map[uint32]string{1: errOnlyAttempt.Error(), 2: "release"} {
		o := newOneTask(maxAttempts, func(ctx context.Context, _ *Job) { <-ctx.Done() })
		o.runFor(t, time.Second, WorkerOptions{})
		equal(t, "requests", fmt.Sprint(o.ends), "["+want+"]")
	}
}

func TestAHandlerThatIgnoresItsContextKeepsItsLease(t *testing.T) {
	for _, c := range []struct {
		maxRun, stop time.Duration
		want         string
	}{
		{time.Second, 26 * time.Minute, "[the handler ran longer than max_run (1s)]"},
		{time.Second, time.Minute, "[]"},
		{0, time.Minute, "[]"},
	} {
		synctest.Test(t, func(t *testing.T) {
			end := time.Now().Add(25 * time.Minute)
			o := newOneTask(2, func(ctx context.Context, _ *Job) { <-ctx.Done(); time.Sleep(time.Until(end)) })
			stop := o.start(t, WorkerOptions{MaxRun: c.maxRun})
			time.Sleep(c.stop)
			stop()
			time.Sleep(time.Until(end) + time.Hour)
			o.recording.Lock()
			defer o.recording.Unlock()
			equal(t, "requests", fmt.Sprint(o.ends), c.want)
			// The fake grants an hour with each extension.
			equal(t, "minutes from the last extension to the end", end.Sub(o.extended).Round(time.Minute).Minutes(), 5)
		})
	}
}
