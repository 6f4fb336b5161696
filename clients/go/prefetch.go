package ddq

import (
	"context"
	"errors"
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
	polled  time.Time   // when the latest poll returned
	started int         // its tasks, if they filled the free slots and all started; otherwise 0
	isQuick atomic.Bool // the latest task freed its slot within extraWaitMax
}

// extraWanted returns the extra_tasks of the next poll.
func (w *worker) extraWanted() int {
	p := &w.pace
	// Slow handlers that end at nearly the same time would look like a high rate.
	if !w.Prefetch || !p.isQuick.Load() {
		return 0
	}
	elapsed := max(time.Since(p.polled), extraHorizon/extraGrowth)
	return min(extraMax, int(time.Duration(p.started)*extraHorizon/elapsed))
}

// runExtra starts the tasks in order as slots become free, and returns those that got no slot.
func (w *worker) runExtra(ctx context.Context, extra []lease) (rest []lease) {
	end := w.pace.polled.Add(extraWaitMax)
	ctx, cancel := context.WithDeadline(ctx, end)
	defer cancel()
	for i, l := range extra {
		select {
		case w.slots <- struct{}{}:
		case <-ctx.Done():
			return extra[i:]
		}
		// After a pause of the process, a slot can be free before the timer has fired.
		if ctx.Err() != nil || time.Now().After(end) || !w.isolation.admits(l.isFragile()) {
			<-w.slots
			return extra[i:]
		}
		go w.run(l)
	}
	return nil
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
