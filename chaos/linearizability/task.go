package main

// The states of a task, in the order of models/operations.py. None: the id is free.
const (
	none = iota
	scheduled
	ready
	leased
	succeeded
	dead
	cancelled
	purged
)

var stateNames = map[string]int{
	"scheduled": scheduled, "ready": ready, "leased": leased, "succeeded": succeeded,
	"dead": dead, "cancelled": cancelled, "purged": purged,
}

// task is one id, as models/queue.py specifies it. It is comparable: equal values are equal states.
type task struct {
	state       int
	payload     string
	incarnation int64 // 0: no reply has named it yet
	revision    int64 // the greatest that a reply has named
	promotion   int64
	attempt     int64
	run         int64
	maxAttempts int64
	dueMs       int64
	expireMs    int64
	// The store's clock is at least this: what is due was due, and what has expired had expired.
	clockMs int64
	// Of the current lease, or of the last one while nothing has superseded it.
	token string
	// The token that was settled last, and how.
	settled string
	verdict string
	// Requests that have made a next run or scheduled a successor, and whether an incarnation before
	// this one was cancelled.
	next         string
	wasCancelled bool
	// How many Retrieves without a reply may still lease it.
	unseen int
	options
	deadlineMs int64 // 0: none, or no reply has shown it
	successor  successor
	marked     bool // cancelled during its lease
}

// options are those of an enqueue; a next run keeps them.
type options struct {
	key           string
	expireAfterMs int64
	confirmedNs   int64 // when the enqueue was answered
}

// rules say what may happen to the tasks of a topic that no operation on one task reports.
type rules struct {
	redrives bool // dead tasks may get a new run
	purges   bool // held tasks may end
	refunds  bool // a lease that no server has sent may give its attempt back
	forgets  bool // tombstones may be removed within the history
	deletes  bool // dead tasks may end, by a deletion of several or by their retention
	follows  bool // the task may get successors or a mark, which change its revision during a lease

	lastRun int64 // the greatest that a reply names
}

// alone returns every state that the store may reach without an operation on this task.
func (t task) alone(r rules) []task {
	found, seen := []task{t}, map[task]bool{t: true}
	for at := 0; at < len(found); at++ {
		for _, after := range found[at].nextAlone(r) {
			if !seen[after] {
				seen[after] = true
				found = append(found, after)
			}
		}
	}
	return found
}

func (t task) nextAlone(r rules) []task {
	var found []task
	// A lease that no server has sent is refunded once it has expired.
	if r.refunds && t.token == "unseen" && (t.state == scheduled || t.state == ready || t.state == dead) {
		after := t
		after.state, after.attempt, after.token = scheduled, t.attempt-1, ""
		after.dueMs = t.clockMs
		found = append(found, after)
	}
	if t.expireAfterMs != 0 && (t.state == scheduled || t.state == ready) {
		after := t
		after.state, after.token = dead, ""
		after.clockMs = max(t.clockMs, t.deadlineMs)
		found = append(found, after)
	}
	switch t.state {
	case scheduled:
		after := t
		after.state, after.promotion = ready, t.promotion+1
		after.clockMs = max(t.clockMs, t.dueMs)
		found = append(found, after)
	case ready:
		if t.unseen > 0 {
			after := t
			after.state, after.attempt, after.unseen = leased, t.attempt+1, t.unseen-1
			after.token, after.settled, after.verdict = "unseen", "", ""
			after.expireMs = t.clockMs
			found = append(found, after)
		}
	case leased:
		after := t
		after.clockMs = max(t.clockMs, t.expireMs)
		if t.attempt >= t.maxAttempts {
			after.state = dead
			if t.token != "unseen" {
				after.token = ""
			}
		} else {
			after.state, after.dueMs = scheduled, after.clockMs
		}
		found = append(found, after.unlessMarked().afterLease())
	case dead:
		// Expiries and redrives could alternate without end; one run more than any reply names is enough.
		if r.redrives && (t.expireAfterMs == 0 || t.run <= r.lastRun) {
			after := t
			after.state, after.run, after.attempt = scheduled, t.run+1, 0
			after.token, after.settled, after.verdict = "", "", ""
			after.dueMs, after.deadlineMs = t.clockMs, 0
			found = append(found, after)
		}
	}
	if (r.purges && t.state != none && t.state <= leased) || ((r.purges || r.deletes) && t.state == dead) {
		after := t.withoutSuccessor()
		after.state, after.token, after.marked = purged, "", false
		found = append(found, after)
	}
	if r.forgets && (t.state == succeeded || t.state >= cancelled) {
		found = append(found, task{unseen: t.unseen, revision: t.revision, next: t.next, clockMs: t.clockMs})
	}
	return found
}

// unlessMarked returns a task whose lease has just ended. Only an ack outranks a mark.
func (t task) unlessMarked() task {
	if t.marked && t.state != succeeded {
		t.state, t.token = cancelled, ""
	}
	t.marked = false
	return t
}

// deadline returns the deadline that an operation gives a task; 0 if there is none, or no reply.
// A due time in the past counts as it was asked for.
func (o options) deadline(op *operation) int64 {
	startMs := op.reply.DueMs
	if o.expireAfterMs == 0 || startMs == 0 {
		return 0
	}
	if op.request.DueMs != 0 {
		startMs = min(startMs, op.request.DueMs)
	}
	return startMs + o.expireAfterMs
}

// is tells whether a reply is about this incarnation; one that is not known yet may be any.
func (t task) is(incarnation int64) bool {
	return incarnation == 0 || t.incarnation == 0 || t.incarnation == incarnation
}

// named keeps what a reply says of the task that it has just changed.
func (t task) named(incarnation, revision int64) task {
	if incarnation != 0 {
		t.incarnation = incarnation
	}
	t.revision = max(t.revision, revision)
	return t
}
