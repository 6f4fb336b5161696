package ddq

import (
	"context"
	"sync"
	"time"
)

const (
	readsInFlight = 8                     // for all waiters of a client; more would queue in the server, ahead of tasks
	readTurn      = 10 * time.Millisecond // a slower read no longer counts, unless reads are piling up
	readTurnMax   = time.Second
	heldReadsMax  = 64 // reads in flight that may wait on the server; further waiters pause between their reads
)

// readCounts shows whether the reads of a client's waiters are piling up.
//
// A slow read loses its turn, so that a hung shard does not block the other waiters. On a busy
// server all reads are slow. So a turn lasts longer with each read that has begun since the newest
// read that got a response, which shows how far the server has come.
type readCounts struct {
	mutex                  sync.Mutex
	held, begun, responded int
}

// begin counts a read, and returns its number, its turn and whether it may wait on the server.
func (r *readCounts) begin() (number int, turn time.Duration, isHeld bool) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	if isHeld = r.held < heldReadsMax; isHeld {
		r.held++
	} else {
		r.begun++
	}
	backlog := max(1, float64(r.begun-r.responded)/readsInFlight)
	return r.begun, time.Duration(min(float64(readTurn)*backlog*backlog, float64(readTurnMax))), isHeld
}

func (r *readCounts) end(number int, isHeld, hasResponse bool) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	if isHeld {
		r.held--
	}
	if hasResponse {
		r.responded = max(r.responded, number)
	}
}

// takeReadTurn waits until a read may start or ctx ends. It returns whether the read may wait on
// the server, and the function that ends the turn.
func (c *Client) takeReadTurn(ctx context.Context) (mayWait bool, end func(hasResponse bool)) {
	select {
	case c.reads <- struct{}{}:
		number, turn, isHeld := c.readCounts.begin()
		release := sync.OnceFunc(func() { <-c.reads })
		timer := time.AfterFunc(turn, release)
		return isHeld, func(hasResponse bool) {
			timer.Stop()
			c.readCounts.end(number, isHeld, hasResponse)
			release()
		}
	case <-ctx.Done():
		return false, func(bool) {}
	}
}
