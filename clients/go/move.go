package ddq

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	spb "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	health "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

const (
	searchMax     = 3               // servers that one search tries
	searchPause   = time.Second     // after a search, because in a failover every server fails
	healthTimeout = 3 * time.Second // for a server's handshakes and its health check
)

// A mover takes a connection to another of its addresses when its server has lost the store. It
// searches in the background, so calls and their retries keep their timing. gRPC makes the move
// when the resolver drops the old address, and lets the calls in flight finish.
//
// gRPC's own health checking needs round_robin, and fails every call while no server is healthy.
type mover struct {
	dial  func(...grpc.DialOption) (*grpc.ClientConn, error)
	moves atomic.Int64

	mutex    sync.Mutex
	resolved *resolution // nil if the program has its own resolver
}

// A resolution passes the addresses of one resolver on to gRPC. The mover's mutex guards it.
type resolution struct {
	resolver.ClientConn
	resolver.Resolver
	mover  *mover
	scheme string
	ctx    context.Context
	cancel func()

	addresses []resolver.Address
	tried     map[string]time.Time
	preferred string
	isBusy    bool // searching, or pausing after a search
}

// movable is a resolver whose addresses a mover may reorder.
type movable struct {
	resolver.Builder
	mover *mover
}

func (b movable) Build(target resolver.Target, conn resolver.ClientConn, options resolver.BuildOptions) (_ resolver.Resolver, err error) {
	r := &resolution{ClientConn: conn, mover: b.mover, scheme: b.Scheme(), tried: map[string]time.Time{}}
	r.ctx, r.cancel = context.WithCancel(context.Background())
	if r.Resolver, err = b.Builder.Build(target, r, options); err != nil {
		r.cancel()
		return nil, err
	}
	return r, nil
}

func (r *resolution) Close() {
	r.cancel()
	r.Resolver.Close()
}

func (r *resolution) UpdateState(state resolver.State) error {
	r.mover.mutex.Lock()
	defer r.mover.mutex.Unlock()
	r.addresses = state.Addresses
	if r.ctx.Err() == nil {
		r.mover.resolved = r
	}
	if at := r.index(r.preferred); at >= 0 {
		state.Addresses, state.Endpoints = r.from(at), nil
	}
	return r.ClientConn.UpdateState(state)
}

func (r *resolution) index(address string) int {
	return slices.IndexFunc(r.addresses, func(each resolver.Address) bool { return each.Addr == address })
}

// from returns all addresses, beginning at a position.
func (r *resolution) from(at int) []resolver.Address {
	return slices.Concat(r.addresses[at:], r.addresses[:at])
}

// intercept starts a search if a reply shows that its server has lost the store.
func (m *mover) intercept(ctx context.Context, method string, request, reply any, conn *grpc.ClientConn, next grpc.UnaryInvoker, options ...grpc.CallOption) error {
	var server peer.Peer
	moves := m.moves.Load()
	err := next(ctx, method, request, reply, conn, append(slices.Clip(options), grpc.Peer(&server))...)
	if server.Addr == nil || !lostStore(reply, err) {
		return err
	}
	m.mutex.Lock()
	defer m.mutex.Unlock()
	// A late reply of the previous server says nothing about the current server.
	if r := m.resolved; r != nil && len(r.addresses) > 1 && !r.isBusy && moves == m.moves.Load() {
		at := r.index(server.Addr.String())
		if at < 0 { // A dialer or a proxy hides the server's address.
			at = max(0, r.index(r.preferred))
		}
		r.isBusy = true
		go r.search(r.from(at)[1:])
	}
	return err
}

// search moves to the first server that is serving, and begins with those tried least recently.
func (r *resolution) search(others []resolver.Address) {
	slices.SortStableFunc(others, func(a, b resolver.Address) int { return r.tried[a.Addr].Compare(r.tried[b.Addr]) })
	for _, address := range others[:min(len(others), searchMax)] {
		if r.tried[address.Addr] = time.Now(); r.isServing(address) {
			r.moveTo(address)
			break
		}
	}
	sleep(r.ctx, searchPause)
	r.mover.mutex.Lock()
	defer r.mover.mutex.Unlock()
	r.isBusy = false
}

// isServing reports whether a server responds, and does not deny that it can reach the store.
func (r *resolution) isServing(address resolver.Address) bool {
	only := manual.NewBuilderWithScheme(r.scheme)
	only.InitialState(resolver.State{Addresses: []resolver.Address{address}})
	conn, err := r.mover.dial(grpc.WithResolvers(only))
	if err != nil {
		return false
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(r.ctx, healthTimeout)
	defer cancel()
	reply, err := health.NewHealthClient(conn).Check(ctx, &health.HealthCheckRequest{})
	// The health service can be turned off.
	return reply.GetStatus() == health.HealthCheckResponse_SERVING || status.Code(err) == codes.Unimplemented
}

func (r *resolution) moveTo(address resolver.Address) {
	r.mover.mutex.Lock()
	defer r.mover.mutex.Unlock()
	if at := r.index(address.Addr); at >= 0 && r.ctx.Err() == nil {
		r.preferred = address.Addr
		// gRPC keeps a connection while its address is listed. It rejects only an empty list.
		_ = r.ClientConn.UpdateState(resolver.State{Addresses: []resolver.Address{address}})
		_ = r.ClientConn.UpdateState(resolver.State{Addresses: r.from(at)})
		r.mover.moves.Add(1)
	}
}

// lostStore reports whether a call or an item of its batch failed because the server's route to the
// store is closed, is silent, or leads only to a replaced master. ROLLBACK_DETECTED and CLOCK_UNSAFE
// do not count, because another server might merely fail to notice them.
func lostStore(reply any, err error) bool {
	isLost := func(s *status.Status) bool {
		return s.Code() == codes.Unavailable && is(fromStatus(s), "STORE_UNREACHABLE", "WRITE_OUTCOME_UNKNOWN", "NOT_ENOUGH_REPLICAS")
	}
	message, isMessage := reply.(proto.Message)
	if err != nil || !isMessage {
		return isLost(status.Convert(err))
	}
	field := message.ProtoReflect().Descriptor().Fields().ByName("results")
	if field == nil || !field.IsList() || field.Message() == nil {
		return false
	}
	results := message.ProtoReflect().Get(field).List()
	for n := range results.Len() {
		item, hasStatus := results.Get(n).Message().Interface().(interface{ GetStatus() *spb.Status })
		if hasStatus && item.GetStatus() != nil && isLost(status.FromProto(item.GetStatus())) {
			return true
		}
	}
	return false
}
