package main

// successorRemoved is the error of a cancel that was rejected, but removed a successor.
const successorRemoved = "SUCCESSOR_REMOVED"

// successor is an enqueue that waits for the end of a lease. The zero value means none.
type successor struct {
	waits       bool
	payload     string
	maxAttempts int64
	dueMs       int64
	deadlineMs  int64
	options
}

// follow stores an enqueue as the one successor of a leased task.
func follow(t task, op *operation) []task {
	if (op.outcome == "ok" && !op.reply.IsSuccessor) || !t.is(op.reply.Incarnation) {
		return nil
	}
	given := options{op.request.Key, op.request.ExpireAfterMs, op.endNs}
	t.successor = successor{
		waits: true, payload: text(op.request.Payload), maxAttempts: op.maxAttempts,
		dueMs: op.reply.DueMs, deadlineMs: given.deadline(op), options: given,
	}
	return []task{t.named(op.reply.Incarnation, op.reply.Revision)}
}

// withoutSuccessor returns the task after its successor was removed.
func (t task) withoutSuccessor() task {
	t.successor = successor{}
	return t
}

// afterLease returns the task that has the id once a lease has ended: the successor, if one waits.
func (t task) afterLease() task {
	s := t.successor
	if !s.waits {
		return t
	}
	return task{
		state: scheduled, payload: s.payload, run: 1, maxAttempts: s.maxAttempts, dueMs: s.dueMs,
		deadlineMs: s.deadlineMs, options: s.options,
		revision: t.revision, clockMs: t.clockMs, next: t.next, unseen: t.unseen, wasCancelled: t.wasCancelled || t.state == cancelled,
	}
}
