package ddq

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
)

const (
	// A single crash rarely has a task as its cause, and must not make all retries sequential.
	firstSuspectAttempt = 3
	// Other workers end a task's last error with this text if their event loop was frozen.
	blockedNote = "\nthe event loop was blocked, by this task or another"
)

// isSuspect reports whether the task may have crashed or frozen a worker.
func (l lease) isSuspect() bool {
	task := l.Task
	if task.Attempt < 2 || (task.Attempt < firstSuspectAttempt && !isLastAttempt(task)) {
		return false
	}
	// The first text is written by reap.lua.
	return task.LastError == fmt.Sprintf("the lease of attempt %d expired", task.Attempt-1) ||
		strings.HasSuffix(task.LastError, blockedNote)
}

// isFragile reports whether the task must stay apart from suspects even after some were cleared.
// A first attempt is never fragile, or a topic without retries would stall behind harmless suspects.
func (l lease) isFragile() bool {
	return l.isSuspect() || (l.Task.Attempt > 1 && isLastAttempt(l.Task))
}

// A risk says which rounds a task must stay apart from.
type risk int8

const (
	spareAttempts risk = iota // a first round of its own topic
	onlyAttempt               // a first round of any topic
	fragile                   // every round
)

func (l lease) risk() risk {
	switch {
	case l.isFragile():
		return fragile
	case isLastAttempt(l.Task):
		return onlyAttempt
	}
	return spareAttempts
}

// mayPoll reports whether the worker may lease tasks that probably have this risk.
func (w *worker) mayPoll(expected risk) bool {
	return w.isolation.admits(expected == fragile) ||
		(w.isolation.isElsewhere(w.topic) && (expected == spareAttempts || time.Now().After(w.heldUntil)))
}

// keepApart gives back the tasks at risk during the pause of another topic, and starts the others.
func (w *worker) keepApart(leases []lease) {
	for _, l := range leases {
		if l.risk() == spareAttempts || w.isolation.admits(l.isFragile()) && !l.isSuspect() {
			go w.run(l)
			continue
		}
		if time.Since(w.heldUntil) > aloneMax {
			w.heldUntil = time.Now().Add(holdMax)
		}
		switch {
		case time.Now().Before(w.heldUntil):
			w.giveBack(l)
		case l.isSuspect():
			go w.postpone(l, aloneMax)
		default:
			go w.postpone(l, atRiskDelay)
		}
	}
}

// candidates splits the leases into the suspects that may share a round with the first suspect, and
// the rest. A last attempt shares no round, because another suspect's crash would make its task dead.
func candidates(leases []lease) (group, rest []lease) {
	for _, l := range leases {
		if l.isSuspect() && (group == nil || !(isLastAttempt(group[0].Task) || isLastAttempt(l.Task))) {
			group = append(group, l)
		} else {
			rest = append(rest, l)
		}
	}
	return group, rest
}

// isolate handles leases that include a suspect. It returns when the worker may poll again, with
// the number of tasks to ask for.
func (w *worker) isolate(ctx context.Context, leases []lease) (limit int) {
	group, rest := candidates(leases)
	switch size, delay := w.isolation.begin(len(group)); {
	case size > 0:
		began := time.Now()
		w.isolation.narrow(w.topic)
		w.heldUntil = time.Time{}
		await(ctx, stopWait, w.giveBack(slices.Concat(group[size:], rest)...))
		w.runRound(ctx, group[:size])
		if width := w.isolation.resume(time.Since(began)); !isLastAttempt(group[0].Task) {
			return min(width, batchMaxItems)
		}
	case delay == 0:
		w.giveBack(leases...)
	default:
		for _, l := range leases {
			if l.isSuspect() {
				go w.postpone(l, delay)
			} else {
				go w.run(l)
			}
		}
		if w.isolation.hasEnded() {
			return batchMaxItems
		}
	}
	return 1 // More suspects are likely, and a crash costs each leased task an attempt.
}

// runRound starts the suspects of a round, and returns when its pause is over.
func (w *worker) runRound(ctx context.Context, suspects []lease) {
	await(ctx, min(suspects[0].remaining/6, aloneMax), w.isolation.mayRun)
	for _, l := range suspects {
		if ctx.Err() != nil {
			w.giveBack(l)
			w.isolation.end(false)
			continue
		}
		w.log.Warn("the task runs apart from others, because a worker crashed or froze during its previous attempt",
			"topic", w.topic, "id", l.Task.Id)
		go func() { w.isolation.end(w.run(l)) }()
	}
	await(ctx, aloneMax, w.isolation.hasEnded)
}

// postpone snoozes a suspect. If released, it would come back at once, ahead of the tasks that can run.
func (w *worker) postpone(l lease, delay time.Duration) {
	switch err := w.snooze(l, delay, stopWait); {
	case errors.Is(err, ErrOutcomeUnknown):
		w.giveBack(l) // Another worker may get the task, so it must not start here.
	case err == nil || isLost(err):
		w.settled(l.Task.Id, l.risk(), nil)
		w.jobs.Done()
		<-w.slots
	case delay == othersTurn:
		w.isolation.endTurn() // The suspect cannot wait, so it gets a round.
		w.giveBack(l)
	default:
		w.run(l) // Better to run beside a suspect than to lose the attempt without running.
	}
}

// await returns when the condition holds, the limit has passed, or ctx ends.
func await(ctx context.Context, limit time.Duration, condition func() bool) {
	for began := time.Now(); !condition() && time.Since(began) < limit && sleep(ctx, 5*time.Millisecond); {
	}
}
