package ddq

import (
	"context"
	"math/rand/v2"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const lacksResults = "the reply lacks results; check the address and any proxy"

const (
	backoffMin = 50 * time.Millisecond
	backoffMax = time.Second
	// No retry starts with less time than this, or than a tenth of a short timeout. Such a retry
	// would time out, and turn a definite error into ErrOutcomeUnknown.
	lastRetry = 100 * time.Millisecond
)

// An rpc names a call in the log, and says whether a lost reply can hide an effect.
type rpc struct {
	name    string
	mutates bool
}

// A callState passes through the stub, between the retry loop and the attempts of one call.
type callState struct {
	rpc
	began   time.Time
	limit   attemptLimit
	count   int          // the items of the current attempt
	inDoubt map[int]bool // by position: a copy of the current attempt may have had an effect
}

// hasTime reports whether a retry that starts now can finish.
func (s *callState) hasTime(ctx context.Context) bool {
	deadline, isSet := ctx.Deadline()
	return ctx.Err() == nil && (!isSet || time.Until(deadline) > min(lastRetry, deadline.Sub(s.began)/10))
}

// retry sends count items until each succeeds, fails for good, or ctx ends, and returns their errors.
// send gets the positions of the pending items, and returns a status for each or an error for all.
//
// Every attempt has the deadline of ctx. The server derives not_after from it, so that all attempts
// expire together, whatever the clocks say. A hedge may send an attempt more than once.
func (c *Client) retry(ctx context.Context, r rpc, count int, send func(context.Context, []int) ([]*status.Status, error)) []error {
	state := &callState{rpc: r, began: time.Now()}
	ctx = context.WithValue(ctx, callStateKey{}, state)
	errs, unknown, pending := make([]error, count), make([]bool, count), make([]int, count)
	for i := range pending {
		pending[i] = i
	}
	var logged Reason
	for backoff := backoffMin; ; backoff = min(2*backoff, backoffMax) {
		state.count, state.inDoubt = len(pending), nil
		statuses, err := send(ctx, pending)
		if err == nil && len(statuses) != len(pending) {
			err = fromStatus(status.New(codes.Internal, lacksResults))
		}
		var again []int
		var last *Error
		pause := backoff
		for n, i := range pending {
			e, _ := err.(*Error)
			if err == nil {
				e = fromStatus(statuses[n])
			}
			if e == nil {
				errs[i] = nil
				continue
			}
			errs[i], unknown[i] = e, unknown[i] || !e.definite || state.inDoubt[n]
			// A rejection says nothing about an earlier attempt, unless the request itself is invalid.
			if r.mutates && unknown[i] && e.Code != codes.InvalidArgument {
				errs[i] = outcomeUnknown(e)
			}
			if e.retryable {
				again, last, pause = append(again, i), e, max(pause, e.retryDelay)
			}
		}
		if last == nil {
			return errs
		}
		if !sleep(ctx, pause+rand.N(pause/2)) || !state.hasTime(ctx) {
			<-ctx.Done()
			for _, i := range again {
				errs[i].(*Error).cause = ctx.Err()
			}
			return errs
		}
		if pending = again; last.Reason != logged {
			logged = last.Reason
			c.log.Warn("retrying "+r.name, "error", last)
		}
	}
}

// A method is a unary RPC of the stub.
type method[Request, Reply any] = func(context.Context, Request, ...grpc.CallOption) (Reply, error)

// timed returns a method that records when its latest attempt began.
func timed[Request, Reply any](send method[Request, Reply], began *time.Time) method[Request, Reply] {
	return func(ctx context.Context, request Request, options ...grpc.CallOption) (Reply, error) {
		*began = time.Now()
		return send(ctx, request, options...)
	}
}

// call retries one request unchanged.
func call[Request, Reply any](ctx context.Context, c *Client, r rpc, send method[Request, Reply], request Request) (reply Reply, err error) {
	errs := c.retry(ctx, r, 1, func(ctx context.Context, _ []int) ([]*status.Status, error) {
		reply, err = send(ctx, request)
		return []*status.Status{nil}, err
	})
	return reply, errs[0]
}

// sleep reports whether the duration passed before ctx ended.
func sleep(ctx context.Context, duration time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-time.After(duration):
	}
	return ctx.Err() == nil
}
