package ddq

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"ddq/ddqv1"

	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"
)

const (
	settleTimeout = time.Minute
	acksInFlight  = 4 // so that a batch that is being retried does not delay the next ones

	// After a batch of busyAcks, or while tasks wait for a slot, more acks are coming. Waiting for them
	// saves the server many requests.
	busyAcks   = 20
	busyLinger = 10 * time.Millisecond
)

var errOnlyAttempt = errors.New("the worker stopped during the task's only attempt (max_attempts=1), so the task does not run again")

// A pendingAck is a finished task, without its payload.
type pendingAck struct {
	ddqv1.BatchAckItem
	risk   risk
	expiry time.Time
}

// settle reports how a handler ended. If that fails, the lease expires and the task runs again.
func (w *worker) settle(l lease, r result) {
	var err error
	switch {
	case r.stopped == nil && r.failed == nil:
		w.queueAck(l, r.data)
		return
	case errors.Is(r.stopped, ErrLeaseLost):
		w.log.Warn("stopped the handler", "topic", w.topic, "id", l.Task.Id, "error", r.stopped)
	case errors.Is(r.stopped, ErrStopped) && l.Task.RetryPolicy.GetMaxAttempts() != 1:
		err = w.release(l)
	default:
		expiry := l.latestExpiry()
		for err = w.reportFailure(l, r); waitsForToken(err, expiry); {
			err = w.reportFailure(l, r)
		}
	}
	w.settled(l.Task.Id, l.risk(), err)
}

func (w *worker) reportFailure(l lease, r result) error {
	switch {
	case errors.Is(r.stopped, ErrStopped):
		return w.nack(l, &failure{err: errOnlyAttempt})
	case r.stopped != nil:
		return w.nack(l, &failure{err: fmt.Errorf("%w (%v)", r.stopped, w.runLimit(l))})
	case r.failed.snooze:
		err := w.snooze(l, *r.failed.delay, settleTimeout)
		if is(err, ErrSnoozeLimit, ErrInvalidArgument) {
			return w.nack(l, &failure{err: err, delay: r.failed.delay})
		}
		return err
	}
	return w.nack(l, r.failed)
}

// waitsForToken reports whether to send a result again: it timed out for lack of a token, and its lease may still hold.
func waitsForToken(err error, expiry time.Time) bool {
	e, _ := err.(*Error)
	return e != nil && e.lacksToken && e.cause == context.DeadlineExceeded && time.Now().Before(expiry)
}

// settled is called once for each lease, with the error of its last request.
func (w *worker) settled(id string, r risk, err error) {
	w.isolation.track(w.topic, r, -1)
	if err != nil {
		w.log.Warn("could not settle the task; it may run again", "topic", w.topic, "id", id, "error", err)
	}
}

// giveBack releases tasks that have not started, in the background, and frees their slots.
func (w *worker) giveBack(leases ...lease) (finished func() bool) {
	var count atomic.Int64
	for _, l := range leases {
		go func() {
			w.settled(l.Task.Id, l.risk(), w.release(l))
			count.Add(1)
			w.jobs.Done()
			<-w.slots
		}()
	}
	return func() bool { return int(count.Load()) == len(leases) }
}

// release is retried while the lease lasts, because an expiry would use an attempt.
func (w *worker) release(l lease) error {
	request := &ddqv1.ReleaseRequest{Topic: w.topic, Id: l.Task.Id, LeaseToken: l.LeaseToken}
	for {
		ctx, cancel := context.WithTimeout(w.settling, settleTimeout)
		_, err := call(ctx, w.Client, rpc{"Release", true}, w.stub.Release, request)
		cancel()
		if !errors.Is(err, context.DeadlineExceeded) || l.left() <= 0 {
			return err
		}
	}
}

func (w *worker) snooze(l lease, delay, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(w.settling, timeout)
	defer cancel()
	request := &ddqv1.SnoozeRequest{Topic: w.topic, Id: l.Task.Id, LeaseToken: l.LeaseToken, Delay: durationpb.New(delay)}
	_, err := call(ctx, w.Client, rpc{"Snooze", true}, w.stub.Snooze, request)
	return err
}

func (w *worker) nack(l lease, f *failure) error {
	ctx, cancel := context.WithTimeout(w.settling, settleTimeout)
	defer cancel()
	verdict := &ddqv1.NackVerdict{Error: f.report(), DeadLetter: f.dead}
	if f.delay != nil {
		verdict.Delay = durationpb.New(*f.delay)
	}
	w.log.Warn("the attempt failed", "topic", w.topic, "id", l.Task.Id, "attempt", l.Task.Attempt, "error", verdict.Error)
	request := &ddqv1.NackRequest{Topic: w.topic, Id: l.Task.Id, LeaseToken: l.LeaseToken, Verdict: verdict}
	_, err := call(ctx, w.Client, rpc{"Nack", true}, w.stub.Nack, request)
	if f.delay != nil && errors.Is(err, ErrInvalidArgument) {
		return w.nack(l, &failure{err: fmt.Errorf("%v; the delay was rejected: %v", f, err)})
	}
	return err
}

func (w *worker) queueAck(l lease, data []byte) {
	ack := &pendingAck{ddqv1.BatchAckItem{Id: l.Task.Id, LeaseToken: l.LeaseToken, Result: data}, l.risk(), l.latestExpiry()}
	if len(data) > resultMaxBytes {
		ack.Result, ack.ResultDropped, ack.DropCause = nil, true, ddqv1.DropCause_DROP_CAUSE_TOO_LARGE
	}
	w.acks <- ack
	if l.Task.KeyLimit != nil { // The key's next task waits for this ack.
		select {
		case w.hurry <- struct{}{}:
		default:
		}
	}
}

// sendAcks batches the acks until their channel is closed.
func (w *worker) sendAcks() {
	var requests sync.WaitGroup
	defer requests.Wait()
	inFlight := make(chan struct{}, acksInFlight)
	pause := linger
	for next := <-w.acks; next != nil; {
		select {
		case <-time.After(pause):
		case <-w.hurry:
		}
		inFlight <- struct{}{}
		// A task that was leased again can finish twice, and the server rejects a batch with one id twice.
		ids := map[string]bool{}
		var items []*pendingAck
		room := batchResultsMaxBytes
		for next != nil && !ids[next.Id] && len(items) < batchMaxItems && len(next.Result) <= room {
			room -= len(next.Result)
			ids[next.Id], items, next = true, append(items, next), nil
			if len(w.acks) > 0 {
				next = <-w.acks
			}
		}
		if pause = linger; len(items) >= busyAcks || w.pace.waiting.Load() > 0 {
			pause = busyLinger
		}
		requests.Go(func() {
			for len(items) > 0 {
				items = w.ack(items)
			}
			<-inFlight
		})
		if next == nil {
			next = <-w.acks
		} else {
			pause = 0 // The acks that did not fit have waited already.
		}
	}
}

// ack sends a batch, and returns the items that still wait for a token.
func (w *worker) ack(items []*pendingAck) (again []*pendingAck) {
	ctx, cancel := context.WithTimeout(w.settling, settleTimeout)
	defer cancel()
	errs := w.retry(ctx, rpc{"BatchAck", true}, len(items), func(ctx context.Context, pending []int) (statuses []*status.Status, err error) {
		request := &ddqv1.BatchAckRequest{Topic: w.topic}
		for _, i := range pending {
			request.Items = append(request.Items, &items[i].BatchAckItem)
		}
		reply, err := w.stub.BatchAck(ctx, request)
		if len(reply.GetResults()) != len(pending) {
			return nil, err
		}
		for n, result := range reply.Results {
			w.checkResult(request.Items[n], result)
			statuses = append(statuses, status.FromProto(result.Status))
		}
		return statuses, err
	})
	for i, err := range errs {
		if waitsForToken(err, items[i].expiry) {
			again = append(again, items[i])
		} else {
			w.settled(items[i].Id, items[i].risk, err)
		}
	}
	return again
}
