package ddq

import (
	"context"
	"math/rand/v2"
	"path"
	"slices"
	"time"

	"ddq/ddqv1"

	spb "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// Beyond this many open copies the oldest is cancelled. By then it has been silent for six minutes.
const openCopiesMax = 6

// A rank is the kind of an item's outcome. The highest among the copies of a request counts.
type rank int

const (
	rankRetryable rank = iota
	rankRefused        // by a proxy or for the token, which says nothing about the task
	rankRejected
	rankSameContent // a success if another copy may have created the task
	rankAlreadyDone
	rankConclusive
)

// A requestCopy is one transmission of a request.
type requestCopy struct {
	cancel func()
	reply  proto.Message
	err    error
}

// A hedge sends a copy of an overdue request, keeps the earlier copies open, and combines their
// answers. The copies may run in any order, and only the first to run has an effect, so an answer
// that shows no effect is final only when all have answered. The retry loop sees one attempt.
type hedge struct {
	*callState
	open, finished []*requestCopy
}

// hedged sends copies of a request until their answers are final, and leaves the best in reply.
func (c classifier) hedged(ctx context.Context, call *callState, method string, request any, reply proto.Message, options []grpc.CallOption) error {
	h, finished := hedge{callState: call}, make(chan *requestCopy)
	var newest *requestCopy
	var overdue chan struct{}
	var newestLimit *attemptLimit
	var resend, giveUp <-chan time.Time
	start := func(reply proto.Message) {
		ctx, cancel := context.WithCancel(ctx)
		sent := &requestCopy{cancel: cancel, reply: reply}
		newest, overdue, h.open = sent, make(chan struct{}, 1), append(h.open, sent)
		limit := &attemptLimit{exceeded: call.limit.exceeded, overdue: overdue}
		if newestLimit = limit; c.ofWorker { // A token source that hangs must not use up a lease.
			limit.tokenWait = firstTokenWait << limit.exceeded
		}
		go func() {
			defer cancel()
			sent.err = c.attempt(ctx, limit, method, request, reply, options...)
			finished <- sent
		}()
	}
	backoff := backoffMin
	for start(reply); len(h.open) > 0; {
		select {
		case <-overdue:
			call.limit.exceeded++
			cause := errNoReply
			if newestLimit.awaitsToken.Load() {
				cause = errNoToken
			}
			c.log.Warn("retrying "+path.Base(method), "error", cause)
			resend = time.After(0)
		case <-resend:
			if len(h.open) >= openCopiesMax {
				h.open[0].cancel()
			}
			if call.hasTime(ctx) {
				start(reply.ProtoReflect().New().Interface())
			}
		case <-giveUp:
			for _, sent := range h.open {
				sent.cancel()
			}
		case sent := <-finished:
			h.open = slices.DeleteFunc(h.open, func(each *requestCopy) bool { return each == sent })
			if h.finished = append(h.finished, sent); len(h.open) == 0 {
				break
			}
			lowest, highest, asked := h.review()
			if highest > rankRetryable {
				newest, overdue, resend = nil, nil, nil
			}
			switch {
			case lowest == rankConclusive:
				giveUp = time.After(0)
			case sent == newest:
				pause := max(backoff, asked)
				resend, backoff = time.After(pause+rand.N(pause/2)), min(2*backoff, backoffMax)
			case lowest == rankRejected && highest == rankRejected:
				// Giving up before the deadline could only yield ErrOutcomeUnknown.
			case highest > rankRetryable && giveUp == nil:
				// A hung server must not withhold a success for the whole timeout.
				giveUp = time.After(c.replyWait)
			}
		}
	}
	return h.combine(reply)
}

// review returns the range of the items' ranks, and the pause that the server asks for.
func (h *hedge) review() (lowest, highest rank, asked time.Duration) {
	lowest = rankConclusive
	for n := range h.count {
		best, r := h.best(n, h.finished)
		lowest, highest = min(lowest, r), max(highest, r)
		if _, e := best.item(n); e != nil {
			asked = max(asked, e.retryDelay)
		}
	}
	return lowest, highest, asked
}

// combine puts the best outcome of each item into reply, and notes the unknown outcomes.
func (h *hedge) combine(reply proto.Message) error {
	if len(h.finished) == 1 {
		return h.finished[0].err
	}
	h.inDoubt = map[int]bool{}
	for n := range h.count {
		h.inDoubt[n] = slices.ContainsFunc(h.finished, func(sent *requestCopy) bool {
			_, e := sent.item(n)
			return e != nil && !e.definite
		})
	}
	replied := slices.DeleteFunc(slices.Clone(h.finished), func(sent *requestCopy) bool { return sent.err != nil })
	if len(replied) == 0 {
		best, _ := h.best(0, h.finished)
		return best.err
	}
	base, _ := h.best(0, replied)
	if results := resultsOf(base.reply); results != nil {
		for n := range results.Len() {
			best, _ := h.best(n, replied)
			if item, _ := best.item(n); item != nil {
				results.Set(n, protoreflect.ValueOfMessage(item.ProtoReflect()))
			}
		}
	}
	if base.reply != reply {
		proto.Reset(reply)
		proto.Merge(reply, base.reply)
	}
	return nil
}

// best returns the latest copy with the highest rank for the item at position n.
func (h *hedge) best(n int, copies []*requestCopy) (best *requestCopy, highest rank) {
	for _, sent := range copies {
		if r := h.rank(sent.item(n)); r >= highest {
			best, highest = sent, r
		}
	}
	return best, highest
}

func (h *hedge) rank(item proto.Message, e *Error) rank {
	switch {
	case e == nil && wasAlreadyDone(item):
		return rankAlreadyDone
	case e == nil:
		return rankConclusive
	case e.hasSameContent():
		return rankSameContent
	case e.retryable:
		return rankRetryable
	case !h.mutates || e.Code == codes.InvalidArgument:
		return rankConclusive
	case is(e, ErrTransport, ErrUnauthenticated, ErrPermissionDenied, ErrUnimplemented):
		return rankRefused
	}
	return rankRejected
}

func wasAlreadyDone(item proto.Message) bool {
	switch item := item.(type) {
	case interface{ GetResult() *ddqv1.EnqueueResult }:
		return !item.GetResult().GetCreated()
	case interface{ GetResult() *ddqv1.CancelResult }:
		return item.GetResult().GetAlreadyCancelled()
	}
	return false
}

// item returns the outcome at position n of a batch, or the outcome of a single request.
func (r *requestCopy) item(n int) (proto.Message, *Error) {
	if r.err != nil {
		return nil, r.err.(*Error)
	}
	results := resultsOf(r.reply)
	if results == nil {
		return r.reply, nil
	}
	if n >= results.Len() {
		return nil, fromStatus(status.New(codes.Internal, lacksResults))
	}
	item := results.Get(n).Message().Interface()
	return item, fromStatus(status.FromProto(item.(interface{ GetStatus() *spb.Status }).GetStatus()))
}

// resultsOf returns the items of a batch reply, and nil for another reply.
func resultsOf(reply proto.Message) protoreflect.List {
	message := reply.ProtoReflect()
	if field := message.Descriptor().Fields().ByName("results"); field != nil {
		return message.Mutable(field).List()
	}
	return nil
}
