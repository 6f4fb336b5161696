package ddq

import (
	"cmp"
	"context"
	"time"
)

const (
	hungAfter = 10 * time.Second // a handler that ignores max_run for this long loses its slot
	hungMax   = 100              // limits the memory that hung handlers leak: any more keep their slots
)

// An execution is a handler that has started. Its lease is extended until end is called.
type execution struct {
	lease
	overdue <-chan struct{} // closed after max_run or the grace period
	done    chan result
	end     func()
}

// run runs and settles one task, and returns when its slot is free.
func (w *worker) run(l lease) (hasRun bool) {
	if !w.mayStart(&l) {
		w.log.Warn("the task could not start in time, and is released", "topic", w.topic, "id", l.Task.Id)
		w.giveBack(l)
		return false
	}
	began, untrack := time.Now(), w.presence.track(l.LeasedTask)
	e := w.start(l)
	select {
	case r := <-e.done:
		w.finish(e, r)
	case <-e.overdue:
		w.awaitOverdue(e, time.After(hungAfter))
	}
	untrack()
	w.ran(time.Since(began))
	<-w.slots
	return true
}

func (w *worker) start(l lease) execution {
	allowed, cancel := w.running, func() {}
	if limit := w.runLimit(l); limit > 0 {
		allowed, cancel = context.WithTimeoutCause(allowed, limit, ErrMaxRun)
	}
	ctx, stop := context.WithCancelCause(allowed)
	held, drop := context.WithCancel(w.extending)
	keeper := time.AfterFunc(l.untilJoin(), func() { stop(w.keep(held, l)) })
	done := make(chan result, 1)
	go invoke(ctx, w.handler, newJob(l.Task), done)
	return execution{l, allowed.Done(), done, func() { keeper.Stop(); drop(); stop(nil); cancel() }}
}

func (w *worker) finish(e execution, r result) {
	e.end()
	w.settle(e.lease, r)
	w.jobs.Done()
}

// awaitOverdue waits for a handler whose context has ended, and returns when its slot is free.
// The task is not settled while the handler runs, or its retry could start beside it.
func (w *worker) awaitOverdue(e execution, hangs <-chan time.Time) {
	var withoutSlot chan<- struct{}
	for {
		select {
		case r := <-e.done:
			w.finish(e, r)
			return
		case <-w.awaiting.Done():
			w.log.Warn("the handler ignores the stop; its lease expires once the handler or the process has ended", "topic", w.topic, "id", e.Task.Id)
			w.leftBehind.Go(func() { <-e.done; e.end() })
			w.settled(e.Task.Id, e.risk(), nil)
			w.jobs.Done()
			return
		case <-hangs:
			w.log.Warn("the handler hangs; its task stays leased until the handler or the process ends", "topic", w.topic, "id", e.Task.Id)
			withoutSlot = w.hung
		case withoutSlot <- struct{}{}:
			go func() { w.awaitOverdue(e, nil); <-w.hung }()
			return
		}
	}
}

// runLimit returns the smaller of the worker's max_run and the topic's, or 0 if there is none.
func (w *worker) runLimit(l lease) time.Duration {
	ofTopic := l.MaxRun.AsDuration()
	return min(cmp.Or(w.MaxRun, ofTopic), cmp.Or(ofTopic, w.MaxRun))
}
