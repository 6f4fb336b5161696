package ddq

import (
	"context"
	"time"

	"ddq/ddqv1"

	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"
)

// clockSkew is how far the store's clock may jump at a failover.
const clockSkew = time.Second

// A lease is a leased task with its latest terms. The terms count from when their request was sent.
// The store cannot have granted them earlier, so they hold even if the reply was read late.
type lease struct {
	*ddqv1.LeasedTask
	since     time.Time
	remaining time.Duration
	storeTime *timestamppb.Timestamp
}

// left returns the time until the lease counts as lost. The margin stops the handler before
// another worker can get the task.
func (l lease) left() time.Duration {
	return l.remaining - min(clockSkew, l.remaining/4) - time.Since(l.since)
}

// latestExpiry returns when the lease ends if a heartbeat, which l does not show, has just extended it.
func (l lease) latestExpiry() time.Time { return time.Now().Add(l.remaining) }

// untilDue returns the time until the lease is to be extended.
func (l lease) untilDue() time.Duration { return l.remaining/3 - time.Since(l.since) }

// untilJoin returns the time until the lease may be extended early, together with a lease that is due.
func (l lease) untilJoin() time.Duration { return l.untilDue() - l.remaining/30 }

// mayBeOverdue reports whether the task's deadline may have passed by the store's clock.
func (l lease) mayBeOverdue() bool {
	return l.Task.Deadline != nil && l.storeTime != nil &&
		time.Since(l.since) >= l.Task.Deadline.AsTime().Sub(l.storeTime.AsTime())
}

// mayStart reports whether a handler may start. After a long poll or a pause of the process, the
// age of the lease is unknown, and a heartbeat decides.
func (w *worker) mayStart(l *lease) bool {
	if time.Since(l.since) > l.remaining/3 || l.mayBeOverdue() {
		ctx, cancel := context.WithTimeout(w.running, stopWait)
		defer cancel()
		if isLost(w.extend(ctx, l, linger, stopWait)) {
			return false
		}
	}
	return w.running.Err() == nil && l.left() > 0 && !l.mayBeOverdue()
}

// keep extends a lease after each third of it, until ctx ends or the lease is lost.
func (w *worker) keep(ctx context.Context, l lease) error {
	var cause error
	for {
		held, cancel := context.WithTimeout(ctx, l.left())
		// A short timeout leaves time for another try on a new connection.
		err := w.extend(held, &l, max(l.untilDue(), linger), min(l.remaining/3, pollTimeout))
		cancel()
		if cause == nil || err != context.DeadlineExceeded { // A bare timeout would hide the earlier error.
			cause = err
		}
		pause := l.untilJoin()
		if err != nil {
			if pause = min(l.left(), l.remaining/20); pause <= 0 || isLost(err) {
				return lostLease{cause}
			}
		}
		if !sleep(ctx, pause) {
			return nil
		}
	}
}

// extend waits for a heartbeat that is sent within the delay, and updates the terms of the lease.
func (w *worker) extend(ctx context.Context, l *lease, delay, timeout time.Duration) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	h, position := w.join(l, delay, timeout)
	select {
	case <-h.done:
	case <-ctx.Done():
		return ctx.Err()
	}
	if h.err != nil {
		return h.err
	}
	item := h.results[position]
	if err := fromStatus(status.FromProto(item.Status)); err != nil {
		return err
	}
	l.since, l.remaining = h.asked, item.Result.GetLeaseRemaining().AsDuration()
	l.storeTime = item.Receipt.GetStoreTime()
	return nil
}

func isLost(err error) bool { return is(err, ErrLeaseLost, ErrTaskNotFound, ErrTopicNotFound) }
