package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"math"
	"os"
	"slices"
	"strings"
)

// event is one line of a history; chaos/history/reader.py describes them.
type event struct {
	Index   int64           `json:"index"`
	TimeNs  int64           `json:"time_ns"`
	Process string          `json:"process"`
	Type    string          `json:"type"`
	Op      string          `json:"op"`
	Request json.RawMessage `json:"request"`
	Reply   json.RawMessage `json:"reply"`
}

type policy struct {
	MaxAttempts *int64 `json:"max_attempts"`
}

type request struct {
	Topic      string            `json:"topic"`
	Topics     []string          `json:"topics"`
	ID         string            `json:"id"`
	IDs        []string          `json:"ids"`
	Token      string            `json:"token"`
	RequestID  string            `json:"request_id"`
	OnConflict string            `json:"on_conflict"`
	LeaseMs    int64             `json:"lease_ms"`
	Revoke     bool              `json:"revoke"`
	Dead       bool              `json:"dead"`
	Policy     policy            `json:"policy"`
	Payload    *string           `json:"payload"`
	Items      []json.RawMessage `json:"items"`

	Key           string `json:"key"`
	DueMs         int64  `json:"due_ms"`
	ExpireAfterMs int64  `json:"expire_after_ms"`

	DebounceLimitMs int64 `json:"debounce_limit_ms"`
}

type reply struct {
	Revision    int64  `json:"revision"`
	StoreMs     int64  `json:"store_ms"`
	Topic       string `json:"topic"`
	ID          string `json:"id"`
	Token       string `json:"token"`
	State       string `json:"state"`
	Incarnation int64  `json:"incarnation"`
	Promotion   int64  `json:"promotion"`
	Attempt     int64  `json:"attempt"`
	Run         int64  `json:"run"`
	DueMs       int64  `json:"due_ms"`
	ExpireMs    int64  `json:"expire_ms"`
	DeadlineMs  int64  `json:"deadline_ms"`
	Key         string `json:"key"`
	Created     bool   `json:"created"`
	Already     bool   `json:"already"`
	Cancelled   bool   `json:"cancelled"`

	IsSuccessor  bool `json:"is_successor"`
	HasSuccessor bool `json:"has_successor"`
	// Of a lease, and of a look at a task that still has one.
	Payload *string `json:"payload"`
}

// UnmarshalJSON fills in what a history leaves out because it is the default.
func (r *reply) UnmarshalJSON(data []byte) error {
	type plain reply
	filled := plain{Created: true, State: "scheduled", Run: 1}
	if err := json.Unmarshal(data, &filled); err != nil {
		return err
	}
	*r = reply(filled)
	return nil
}

// result is what came of an operation, or of one item of a batch.
type result struct {
	Type   string          `json:"type"`
	Reply  json.RawMessage `json:"reply"`
	Error  string          `json:"error"`
	Leases []reply         `json:"leases"`
	Items  []result        `json:"items"`
}

// operation is what a client asked of one task, from its request to its reply.
type operation struct {
	kind        string
	index       int64
	outcome     string
	failure     string
	beginNs     int64
	endNs       int64 // the end of time where the outcome is not known
	request     request
	reply       reply
	rules       rules
	maxAttempts int64
	leaseMs     int64 // the longest that a Retrieve or its repeats asked for
}

type name struct{ topic, id string }

type topicSettings struct {
	Policy      policy `json:"policy"`
	RetentionMs int64  `json:"retention_ms"`
	LeaseMs     int64  `json:"lease_ms"`
	Journal     bool   `json:"journal"`

	DeadRetentionMs int64 `json:"dead_retention_ms"`
}

// history is grouped by task: by locality each one is linearizable by itself.
type history struct {
	tasks    map[name][]*operation
	topics   map[string]topicSettings
	redriven map[name]bool
	purged   map[string]bool
	deleted  map[string]bool
	unseen   map[string]int
	// When a Retrieve with a request_id was first sent: its repeats may report what that one did.
	first    map[string]int64
	reported map[string]bool // tokens
	endNs    int64

	longestMs  map[string]int64     // the longest lease that a request_id asked for
	cleared    map[name]bool        // by a deletion of several dead tasks; without an id: of all
	keyCancels map[name][]operation // by topic and key
	oldRelease bool                 // scripts of 0.10.0 run too, which ignore marks
}

// Errors that say something of the task at that moment. The others are not judged: the client
// repeats a request by itself, and the error may be about the repeat.
var denials = []string{"TASK_NOT_FOUND", "TASK_LEASED", "TASK_FINISHED", successorRemoved}

// Operations on whole topics that change tasks.
var ofTopics = []string{"redrive", "purge", "delete_topic", "delete_dead_tasks"}

func read(path string) (*history, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	h := &history{
		tasks: map[name][]*operation{}, topics: map[string]topicSettings{}, redriven: map[name]bool{},
		purged: map[string]bool{}, unseen: map[string]int{}, first: map[string]int64{},
		reported: map[string]bool{}, deleted: map[string]bool{}, longestMs: map[string]int64{},
		cleared: map[name]bool{}, keyCancels: map[name][]operation{},
	}
	under := map[string]event{}
	lines := bufio.NewScanner(file)
	lines.Buffer(nil, 64<<20)
	for number := 1; lines.Scan(); number++ {
		var e event
		if err := json.Unmarshal(lines.Bytes(), &e); err != nil {
			return nil, fmt.Errorf("%s line %d: %w", path, number, err)
		}
		h.endNs = max(h.endNs, e.TimeNs)
		begun, isOpen := under[e.Process]
		switch {
		case e.Op == "run" && e.Type == "info":
			var run struct {
				Topics     map[string]topicSettings `json:"topics"`
				OldRelease bool                     `json:"old_release"`
			}
			err = json.Unmarshal(e.Reply, &run)
			h.topics, h.oldRelease = run.Topics, run.OldRelease
		case e.Type == "invoke":
			under[e.Process] = e
		case isOpen && begun.Op == e.Op:
			delete(under, e.Process)
			err = h.take(begun, e)
		}
		if err != nil {
			return nil, fmt.Errorf("%s line %d: %w", path, number, err)
		}
	}
	// What was never answered may have taken effect.
	for _, begun := range under {
		if err := h.take(begun, event{Type: "info", TimeNs: h.endNs}); err != nil {
			return nil, err
		}
	}
	return h, lines.Err()
}

// take adds an operation, or each one of a batch, to its task.
func (h *history) take(begin, end event) error {
	single, isBatch := strings.CutSuffix(begin.Op, "_batch")
	if effects[single] == nil && !slices.Contains(ofTopics, single) {
		return nil
	}
	var asked request
	if err := json.Unmarshal(begin.Request, &asked); err != nil {
		return err
	}
	var came result
	if len(end.Reply) > 0 {
		if err := json.Unmarshal(end.Reply, &came); err != nil {
			return err
		}
	}
	came.Type, came.Reply = end.Type, end.Reply
	if !isBatch {
		return h.one(begin, end, asked, came)
	}
	begin.Op = single
	for position, item := range asked.Items {
		var each request
		if err := json.Unmarshal(item, &each); err != nil {
			return err
		}
		part := result{Type: end.Type, Error: came.Error}
		if end.Type == "ok" {
			part = came.Items[position]
		}
		if err := h.one(begin, end, each, part); err != nil {
			return err
		}
	}
	return nil
}

func (h *history) one(begin, end event, asked request, came result) error {
	op := operation{
		kind: begin.Op, index: begin.Index, outcome: came.Type, failure: came.Error, request: asked,
		beginNs: begin.TimeNs, endNs: end.TimeNs,
	}
	marks := op.kind == "cancel" && (op.failure == "TASK_LEASED" || op.failure == successorRemoved)
	if h.oldRelease && (marks || op.kind == "cancel_by_key") {
		op.outcome = "info"
	}
	if op.outcome == "info" {
		op.endNs = math.MaxInt64
	}
	switch begin.Op {
	case "retrieve":
		h.retrieve(op, end.TimeNs, came.Leases)
		return nil
	case "redrive":
		mark(h.redriven, asked)
		return nil
	case "delete_dead_tasks":
		mark(h.cleared, asked)
		return nil
	case "cancel_by_key":
		h.cancelByKey(op)
		return nil
	case "purge", "delete_topic":
		h.purged[asked.Topic] = true
		h.deleted[asked.Topic] = h.deleted[asked.Topic] || op.kind == "delete_topic"
		return nil
	}
	if effects[begin.Op] == nil || (op.outcome == "fail" && !h.isDenial(&op)) {
		return nil
	}
	if begin.Op == "get" && op.outcome == "info" {
		return nil
	}
	if op.outcome == "ok" {
		if err := json.Unmarshal(came.Reply, &op.reply); err != nil {
			return err
		}
	}
	if h.oldRelease && op.kind == "enqueue" && !op.reply.Created {
		op.reply.StoreMs = 0
	}
	h.add(name{asked.Topic, asked.ID}, op)
	return nil
}

// mark notes the tasks that a request names; the empty id stands for all of its topic.
func mark(tasks map[name]bool, asked request) {
	for _, id := range asked.IDs {
		tasks[name{asked.Topic, id}] = true
	}
	if len(asked.IDs) == 0 {
		tasks[name{asked.Topic, ""}] = true
	}
}

// cancelByKey keeps the call for the tasks of its key. A retry may report what the first attempt did.
func (h *history) cancelByKey(op operation) {
	h.beginWithFirstAttempt(&op)
	if op.outcome != "fail" {
		of := name{op.request.Topic, op.request.Key}
		h.keyCancels[of] = append(h.keyCancels[of], op)
	}
}

func (h *history) beginWithFirstAttempt(op *operation) {
	if id := op.request.RequestID; id != "" {
		if begun, known := h.first[id]; known {
			op.beginNs = min(begun, op.beginNs)
		}
		h.first[id] = op.beginNs
	}
}

func (h *history) isDenial(op *operation) bool {
	return slices.Contains(denials, op.failure) &&
		(op.kind == "cancel" || op.kind == "reschedule" || op.kind == "get")
}

// retrieve adds each lease to its task.
func (h *history) retrieve(op operation, closedNs int64, leases []reply) {
	beginNs := op.beginNs
	h.beginWithFirstAttempt(&op)
	op.leaseMs = op.request.LeaseMs
	if op.leaseMs == 0 {
		op.leaseMs = math.MaxInt64 // the topic's default, which a history may leave out
	}
	if id := op.request.RequestID; id != "" {
		h.longestMs[id] = max(h.longestMs[id], op.leaseMs)
	}
	for _, topic := range op.request.Topics {
		leaseMs := op.request.LeaseMs
		if leaseMs == 0 {
			leaseMs = h.topics[topic].LeaseMs
		}
		// One that took longer than its leases run may have been granted some that lapsed.
		if op.outcome == "info" || closedNs-op.beginNs >= (leaseMs-slackMs)*1_000_000 {
			h.unseen[topic]++
		}
	}
	for _, lease := range leases {
		each := op
		each.reply = lease
		if h.reported[lease.Token] {
			each.beginNs = beginNs // it was granted before, and still holds
		}
		h.reported[lease.Token] = true
		h.add(name{lease.Topic, lease.ID}, each)
	}
}

func (h *history) add(of name, op operation) {
	h.tasks[of] = append(h.tasks[of], &op)
}

// slackMs is how much longer a lease may seem to run by the clients' clock.
const slackMs = 1_000

// mostUnseen bounds how often one task may have been leased without a reply that names it.
const mostUnseen = 4

// prepare gives the operations of a task what they need to know of its topic.
func (h *history) prepare(of name) ([]*operation, task) {
	topic := h.topics[of.topic]
	known := rules{
		redrives: h.redriven[of] || h.redriven[name{of.topic, ""}],
		purges:   h.purged[of.topic],
		refunds:  *refunded || !topic.Journal || h.deleted[of.topic],
		forgets:  h.purged[of.topic] || (topic.RetentionMs != 0 && topic.RetentionMs < h.endNs/1_000_000),
		deletes:  h.cleared[of] || h.cleared[name{of.topic, ""}] || topic.DeadRetentionMs != 0,
		lastRun:  1,
	}
	ops, keys := slices.Clone(h.tasks[of]), map[string]bool{}
	for _, op := range h.tasks[of] {
		known.lastRun = max(known.lastRun, op.reply.Run)
		known.follows = known.follows || op.request.OnConflict == "debounce_or_follow" ||
			op.kind == "cancel" || op.request.Key != ""
		if key := op.request.Key; op.kind == "enqueue" && !keys[key] {
			keys[key] = true
			for _, call := range h.keyCancels[name{of.topic, key}] {
				ops = append(ops, &call)
			}
		}
	}
	for _, op := range ops {
		op.rules, op.maxAttempts = known, 5
		op.leaseMs = max(op.leaseMs, h.longestMs[op.request.RequestID])
		for _, given := range []policy{topic.Policy, op.request.Policy} {
			if given.MaxAttempts != nil {
				op.maxAttempts = *given.MaxAttempts
			}
		}
	}
	return ops, task{unseen: min(h.unseen[of.topic], mostUnseen)}
}
