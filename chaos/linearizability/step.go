package main

import (
	"fmt"
	"slices"
	"strings"
)

// step returns every state behind an operation; none if its reply is not possible in this state.
func step(before task, op *operation) []task {
	var found []task
	if op.outcome == "info" {
		// It may never take effect.
		found = append(found, before)
	}
	// A retried run_again names the revision of its first reply, whatever has happened since.
	// So does a request that scheduled a successor. If that reply was lost, its revision is not known.
	retried := before.next != "" &&
		(strings.Contains(before.next, record(op)) || strings.Contains(before.next, recordName(op)+"0 "))
	reachable := before.alone(op.rules)
	for _, t := range reachable {
		if op.reply.StoreMs != 0 && op.reply.StoreMs < t.clockMs {
			continue
		}
		if op.reply.Revision != 0 && op.reply.Revision < t.revision && !retried {
			continue
		}
		found = append(found, effects[op.kind](t, op)...)
	}
	// A state stands for all that the store reaches from it alone, so those need not be kept.
	covered := map[task]bool{}
	if slices.Contains(found, before) {
		for _, t := range reachable[1:] {
			covered[t] = true
		}
	}
	return slices.DeleteFunc(found, func(t task) bool {
		drop := covered[t]
		covered[t] = true
		return drop
	})
}

var effects = map[string]func(task, *operation) []task{
	"enqueue": enqueue, "retrieve": retrieve, "ack": ack, "run_again": runAgain, "nack": nack,
	"extend": extend, "release": release, "snooze": snooze, "cancel": cancel,
	"reschedule": reschedule, "get": get, "delete_dead": deleteDead, "cancel_by_key": cancelByKey,
}

func enqueue(t task, op *operation) []task {
	request, reply := op.request, op.reply
	if request.OnConflict == "debounce_or_follow" && t.state == leased {
		return follow(t, op)
	}
	replaces := request.OnConflict != "" && request.OnConflict != "fail" && request.OnConflict != "existing"
	if t.state != none && !replaces {
		// It is there already. The client's own first attempt may have made it.
		// Only the library's retry succeeds if the task will not run, and then without a receipt.
		stopped := request.OnConflict != "existing" && (t.state > succeeded || t.marked) && reply.StoreMs != 0
		if op.outcome == "info" || (!reply.Created && !stopped && t.is(reply.Incarnation)) {
			return []task{t}
		}
		return nil
	}
	fits := t.state == none
	switch request.OnConflict {
	case "replace_finished":
		fits = fits || t.state >= succeeded
	case "replace_scheduled":
		fits = fits || t.state == scheduled
	case "debounce", "debounce_or_follow":
		fits = fits || t.state != leased
	}
	if !fits || reply.IsSuccessor {
		return nil
	}
	made := task{
		state: scheduled, payload: text(request.Payload), run: 1, maxAttempts: op.maxAttempts, next: t.next, unseen: t.unseen,
		revision: t.revision, clockMs: t.clockMs, dueMs: reply.DueMs,
		wasCancelled: t.wasCancelled || t.state == cancelled,
		options:      options{request.Key, request.ExpireAfterMs, op.endNs},
	}
	if op.outcome == "ok" && reply.Created {
		made = made.named(reply.Incarnation, reply.Revision)
		// The deadline of a task that a debounce creates overdue counts from that debounce. Its
		// time is unknown, because the reply may belong to a retry.
		if request.DebounceLimitMs == 0 || reply.DueMs >= reply.StoreMs {
			made.deadlineMs = made.deadline(op)
		}
	} else {
		made.dueMs = 0 // the reply may be about what came later
	}
	return []task{made}
}

func retrieve(t task, op *operation) []task {
	lease := op.reply
	if text(lease.Payload) != t.payload || lease.DueMs > lease.StoreMs {
		return nil
	}
	if lease.Key != t.key || (t.deadlineMs != 0 && lease.DeadlineMs != t.deadlineMs) {
		return nil
	}
	if lease.DeadlineMs != 0 && lease.ExpireMs-op.leaseMs > lease.DeadlineMs {
		return nil // it began after the deadline
	}
	if t.state == leased && t.token == lease.Token {
		return []task{t} // a repeat reports it again
	}
	if t.state != ready || lease.Promotion != t.promotion || lease.Run != t.run ||
		lease.Attempt != t.attempt+1 || !t.is(lease.Incarnation) {
		return nil
	}
	t.state, t.attempt, t.token, t.settled, t.verdict = leased, t.attempt+1, lease.Token, "", ""
	t.expireMs = lease.ExpireMs
	if op.rules.follows {
		lease.Revision = 0 // a retry may report the revision of a later successor
	}
	return []task{t.named(lease.Incarnation, lease.Revision)}
}

// settle ends a lease, or answers as the first time if this token has done so.
func settle(t task, op *operation, verdict string, held bool, after func(task) task) []task {
	token := op.request.Token
	if held && t.token == token {
		t = after(t).unlessMarked()
		t.token, t.settled, t.verdict = "", token, verdict
		if t.successor.waits {
			t.next += record(op)
		}
		return []task{t.named(0, op.reply.Revision).afterLease()}
	}
	if (t.settled == token && t.verdict == verdict) || strings.Contains(t.next, recordName(op)) {
		return []task{t}
	}
	return nil
}

func ack(t task, op *operation) []task {
	held := t.state != none && t.state <= leased
	return settle(t, op, "acked", held, func(t task) task {
		t.state = succeeded
		return t
	})
}

func nack(t task, op *operation) []task {
	return settle(t, op, "nacked", t.state == leased, func(t task) task {
		t.state, t.dueMs = scheduled, op.reply.DueMs
		if op.request.Dead || t.attempt >= t.maxAttempts {
			t.state = dead
		}
		return t
	})
}

func release(t task, op *operation) []task {
	return settle(t, op, "released", t.state == leased, func(t task) task {
		t.state, t.attempt = ready, t.attempt-1
		return t
	})
}

func snooze(t task, op *operation) []task {
	return settle(t, op, "snoozed", t.state == leased, func(t task) task {
		t.state, t.attempt, t.dueMs = scheduled, t.attempt-1, op.reply.DueMs
		return t
	})
}

func extend(t task, op *operation) []task {
	if t.state != leased || t.token != op.request.Token {
		return nil
	}
	t.expireMs = max(t.expireMs, op.reply.ExpireMs)
	return []task{t.named(0, op.reply.Revision)}
}

// record returns the entry of task.next for a request that ended a lease.
func record(op *operation) string {
	return fmt.Sprintf("%s%d ", recordName(op), op.reply.Revision)
}

// recordName returns the part of a record that identifies its request.
func recordName(op *operation) string {
	return op.request.Token + "/" + op.kind + "@"
}

func runAgain(t task, op *operation) []task {
	if strings.Contains(t.next, recordName(op)) {
		return []task{t}
	}
	if t.state == none || t.state > leased || t.token != op.request.Token {
		return nil
	}
	if op.outcome == "ok" && op.reply.Cancelled != t.marked {
		return nil
	}
	if t.marked {
		t.next += record(op)
		return []task{t.unlessMarked().named(0, op.reply.Revision).afterLease()}
	}
	payload := t.payload
	if op.request.Payload != nil {
		payload = *op.request.Payload
	}
	made := task{
		state: scheduled, payload: payload, run: 1, maxAttempts: t.maxAttempts, dueMs: op.reply.DueMs, unseen: t.unseen,
		revision: t.revision, clockMs: t.clockMs, next: t.next + record(op), successor: t.successor,
		wasCancelled: t.wasCancelled, options: t.options, deadlineMs: t.deadline(op),
	}
	return []task{made.named(op.reply.Incarnation, op.reply.Revision).afterLease()}
}

func cancel(t task, op *operation) []task {
	held := t.state == scheduled || t.state == ready || (t.state == leased && op.request.Revoke)
	if t.state == leased && !held && op.outcome != "ok" {
		said := map[bool]string{false: "TASK_LEASED", true: successorRemoved}[t.successor.waits]
		if op.outcome == "fail" && op.failure != said {
			return nil
		}
		t.marked = true
		return []task{t.withoutSuccessor()}
	}
	if op.outcome == "fail" {
		return refused(t, op, !held && t.state != cancelled)
	}
	if held && t.is(op.reply.Incarnation) {
		t.state, t.token, t.settled, t.verdict, t.marked = cancelled, "", "", "", false
		return []task{t.named(op.reply.Incarnation, op.reply.Revision).withoutSuccessor()}
	}
	if op.reply.Already && (t.wasCancelled || (t.state == cancelled && t.is(op.reply.Incarnation))) {
		return []task{t}
	}
	return nil
}

// cancelByKey must cancel a task whose enqueue was confirmed before the call, and may cancel a later one.
// The same holds for a successor, by its own key.
func cancelByKey(t task, op *operation) []task {
	if !t.successor.waits || t.successor.key != op.request.Key {
		return cancelByOwnKey(t, op)
	}
	found := cancelByOwnKey(t.withoutSuccessor(), op)
	if t.successor.confirmedNs < op.beginNs {
		return found
	}
	return append(found, cancelByOwnKey(t, op)...)
}

func cancelByOwnKey(t task, op *operation) []task {
	if t.state == none || t.state > leased || t.key != op.request.Key {
		return []task{t}
	}
	after := t
	after.marked = t.state == leased && !op.request.Revoke
	if !after.marked {
		after.state, after.token, after.settled, after.verdict = cancelled, "", "", ""
		after = after.afterLease()
	}
	if t.confirmedNs < op.beginNs {
		return []task{after}
	}
	return []task{t, after}
}

func reschedule(t task, op *operation) []task {
	held := t.state == scheduled || t.state == ready
	if op.outcome == "fail" {
		return refused(t, op, !held)
	}
	if !held {
		return nil
	}
	t.state, t.dueMs, t.token = scheduled, op.reply.DueMs, ""
	t.deadlineMs = t.deadline(op)
	return []task{t.named(0, op.reply.Revision)}
}

func text(payload *string) string {
	if payload == nil {
		return ""
	}
	return *payload
}

// refused tells whether a refusal is true: of a task that is not there, leased, or at its end.
func refused(t task, op *operation, refuses bool) []task {
	said := map[string]bool{
		"TASK_NOT_FOUND": t.state == none,
		"TASK_LEASED":    t.state == leased,
		"TASK_FINISHED":  t.state >= succeeded,
	}
	if refuses && said[op.failure] {
		return []task{t}
	}
	return nil
}

func get(t task, op *operation) []task {
	seen := op.reply
	if op.outcome == "fail" {
		return refused(t, op, t.state == none)
	}
	if seen.Payload != nil && *seen.Payload != t.payload {
		return nil
	}
	if t.state != stateNames[seen.State] || t.promotion != seen.Promotion || t.attempt != seen.Attempt ||
		t.run != seen.Run || t.successor.waits != seen.HasSuccessor || !t.is(seen.Incarnation) {
		return nil
	}
	return []task{t.named(seen.Incarnation, 0)}
}

func deleteDead(t task, op *operation) []task {
	if t.state != dead && t.state != purged {
		return nil
	}
	t.state, t.token = purged, ""
	return []task{t.named(0, op.reply.Revision)}
}
