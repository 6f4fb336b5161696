package ddq

import (
	"context"
	"errors"
	"sync"
	"time"

	"ddq/ddqv1"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// A heartbeat is one request that extends several leases.
type heartbeat struct {
	items   []*ddqv1.BatchExtendItem
	ids     map[string]bool
	due     time.Time // the earliest of its leases
	timer   *time.Timer
	timeout time.Duration // the longest of its leases

	done    chan struct{} // closed when the fields below are set
	asked   time.Time
	results []*ddqv1.BatchExtendResult
	err     error
}

// nextHeartbeat holds the heartbeat that leases can still join, if there is one.
type nextHeartbeat struct {
	mutex sync.Mutex
	open  *heartbeat
}

// join adds a lease to a heartbeat that is sent within the delay, and returns its position there.
func (w *worker) join(l *lease, delay, timeout time.Duration) (*heartbeat, int) {
	w.next.mutex.Lock()
	defer w.next.mutex.Unlock()
	h, due := w.next.open, time.Now().Add(delay)
	// A task that was leased again can run twice, and the server rejects a batch with one id twice.
	if h == nil || len(h.items) == batchMaxItems || h.ids[l.Task.Id] {
		h = &heartbeat{ids: map[string]bool{}, due: due, done: make(chan struct{})}
		h.timer = time.AfterFunc(delay, func() { w.sendHeartbeat(h) })
		w.next.open = h
	} else if due.Before(h.due) && h.timer.Stop() {
		h.due = due
		h.timer.Reset(delay)
	}
	h.ids[l.Task.Id], h.timeout = true, max(h.timeout, timeout)
	h.items = append(h.items, &ddqv1.BatchExtendItem{Id: l.Task.Id, LeaseToken: l.LeaseToken, LeaseDuration: optional(w.Lease)})
	return h, len(h.items) - 1
}

// sendHeartbeat retries only a request that failed as a whole, so that no lease waits for another.
func (w *worker) sendHeartbeat(h *heartbeat) {
	defer close(h.done)
	w.next.mutex.Lock()
	if w.next.open == h {
		w.next.open = nil
	}
	w.next.mutex.Unlock()
	client := w.heartbeats.Load()
	if client == nil {
		h.err = ErrStopped
		return
	}
	ctx, cancel := context.WithTimeout(w.extending, h.timeout)
	defer cancel()
	request := &ddqv1.BatchExtendRequest{Topic: w.topic, Items: h.items}
	h.results, h.err = call(ctx, client, rpc{"Extend", false}, timed(client.extendAll, &h.asked), request)
	if errors.Is(h.err, ErrTransport) && errors.Is(h.err, context.DeadlineExceeded) {
		w.reconnect(client)
	}
}

// extendAll makes one attempt, and returns a result for each item or an error for all.
func (c *Client) extendAll(ctx context.Context, request *ddqv1.BatchExtendRequest, options ...grpc.CallOption) ([]*ddqv1.BatchExtendResult, error) {
	if len(request.Items) == 1 {
		item := request.Items[0]
		single := &ddqv1.ExtendRequest{Topic: request.Topic, Id: item.Id, LeaseToken: item.LeaseToken, LeaseDuration: item.LeaseDuration}
		reply, err := c.stub.Extend(ctx, single, options...)
		return []*ddqv1.BatchExtendResult{{Result: reply.GetResult(), Receipt: reply.GetReceipt()}}, err
	}
	reply, err := c.stub.BatchExtend(ctx, request, options...)
	if err == nil && len(reply.Results) != len(request.Items) {
		err = fromStatus(status.New(codes.Internal, lacksResults))
	}
	return reply.GetResults(), err
}

// reconnect moves the heartbeats to a new connection. Pings take 15 s to show that a server hangs.
func (w *worker) reconnect(failed *Client) {
	spare, err := w.duplicate(true)
	switch {
	case err != nil:
	case !w.heartbeats.CompareAndSwap(failed, spare):
		spare.conn.Close()
	case failed != w.Client:
		failed.conn.Close()
	}
}
