package ddq

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"ddq/ddqv1"

	"google.golang.org/grpc/status"
)

const (
	extraHorizon = 20 * time.Millisecond  // a poll asks for the tasks that the slots start in this time
	extraWaitMax = 100 * time.Millisecond // then a task without a slot is released for other workers
	extraMax     = 200                    // limits the attempts that a crash wastes
	extraGrowth  = 4                      // from poll to poll, since a few quick tasks prove little
)

// A pace estimates how many tasks to lease beyond the free slots. The store decides which may wait.
type pace struct {
	polled     time.Time      // when the latest poll returned
	hasBacklog atomic.Bool    // its tasks filled the free slots, and none was released
	short      atomic.Int64   // the short handlers that have ended since
	waiting    atomic.Int64   // the tasks that wait for a slot
	starter    sync.WaitGroup // starts them; the next poll may overlap it
}

// ran counts a handler if it was short. Slow handlers that end together would look like a high rate.
func (w *worker) ran(took time.Duration) {
	if took < extraHorizon || w.Prefetch && took < extraWaitMax {
		w.pace.short.Add(1)
	}
}

// extraWanted returns the extra_tasks of the next poll.
func (w *worker) extraWanted() int {
	p := &w.pace
	if w.NoPrefetch || !p.hasBacklog.Load() {
		return 0
	}
	elapsed := max(time.Since(p.polled), extraHorizon/extraGrowth)
	return int(min(extraMax-p.waiting.Load(), p.short.Load()*int64(extraHorizon)/int64(elapsed)))
}

// runExtra starts the tasks in order as slots become free, and releases those that get no slot.
// It returns when the next poll is due. That may be halfway, so that the slots do not wait for the reply.
func (w *worker) runExtra(ctx context.Context, extra []lease) {
	p := &w.pace
	p.starter.Wait()
	if len(extra) == 0 {
		return
	}
	polled, due := p.polled, make(chan struct{})
	pollNow := sync.OnceFunc(func() { close(due) })
	p.waiting.Store(int64(len(extra)))
	p.starter.Go(func() {
		defer pollNow()
		defer p.waiting.Store(0)
		ctx, cancel := context.WithDeadline(ctx, polled.Add(extraWaitMax))
		defer cancel()
		for i, l := range extra {
			if !w.takeSlot(ctx, l) {
				p.hasBacklog.Store(false)
				w.giveBackExtra(extra[i:])
				return
			}
			p.waiting.Add(-1)
			go w.run(l)
			// A poll needs a slot of its own, since its first task may be one that must not wait.
			if w.Concurrency > 1 && 2*i >= len(extra) && time.Since(polled) >= extraHorizon/2 {
				pollNow()
			}
		}
	})
	<-due
}

// takeSlot waits for a slot for an extra task, until ctx ends.
func (w *worker) takeSlot(ctx context.Context, l lease) bool {
	select {
	case w.slots <- struct{}{}:
	case <-ctx.Done():
		return false
	}
	// After a pause of the process, a slot can be free before the timer has fired.
	if end, _ := ctx.Deadline(); ctx.Err() != nil || time.Now().After(end) || !w.isolation.admits(l.isFragile()) {
		<-w.slots
		return false
	}
	return true
}

// giveBackExtra releases tasks that have no slot, in the background. It sends one batch, because
// hundreds of requests would overload the server, and retries for as long as release does.
func (w *worker) giveBackExtra(extra []lease) {
	if len(extra) == 0 {
		return
	}
	go func() {
		var again []lease
		for i, err := range w.releaseBatch(extra) {
			l := extra[i]
			if errors.Is(err, context.DeadlineExceeded) && l.left() > 0 {
				again = append(again, l)
				continue
			}
			if isLost(err) {
				err = nil // The lease was revoked or has expired, and the task has not run here.
			}
			w.settled(l.Task.Id, l.risk(), err)
			w.jobs.Done()
		}
		w.giveBackExtra(again)
	}()
}

func (w *worker) releaseBatch(leases []lease) []error {
	ctx, cancel := context.WithTimeout(w.settling, settleTimeout)
	defer cancel()
	return w.retry(ctx, rpc{"BatchRelease", true}, len(leases), func(ctx context.Context, pending []int) (statuses []*status.Status, err error) {
		request := &ddqv1.BatchReleaseRequest{Topic: w.topic}
		for _, l := range pick(leases, pending) {
			request.Items = append(request.Items, &ddqv1.BatchReleaseItem{Id: l.Task.Id, LeaseToken: l.LeaseToken})
		}
		reply, err := w.stub.BatchRelease(ctx, request)
		for _, result := range reply.GetResults() {
			statuses = append(statuses, status.FromProto(result.Status))
		}
		return statuses, err
	})
}
