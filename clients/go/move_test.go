package ddq

import (
	"context"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"ddq/ddqv1"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	health "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"
	"google.golang.org/grpc/test/bufconn"
)

// The first lookup of a port creates a channel in package net, which must belong to no test's bubble.
func init() { isPort("none") }

// listed is one server of a list, in memory.
type listed struct {
	answer      answerFunc
	health      health.HealthCheckResponse_ServingStatus // by default it has no health service
	isDown      atomic.Bool
	connections atomic.Int32
	requests    atomic.Int32
}

// namedConn has the address that was dialed, as a TCP connection does.
type namedConn struct {
	net.Conn
	address net.Addr
}

func (c namedConn) RemoteAddr() net.Addr { return c.address }

// listOf starts the members, and returns their addresses and the only way to reach them.
func listOf(t *testing.T, members ...*listed) (addresses []string, dialer grpc.DialOption) {
	dialers := map[string]func(context.Context) (net.Conn, error){}
	for n, m := range members {
		listener, address := bufconn.Listen(1<<20), &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: n + 1}
		server := grpc.NewServer(grpc.UnaryInterceptor(func(ctx context.Context, request any, _ *grpc.UnaryServerInfo, _ grpc.UnaryHandler) (any, error) {
			if _, isCheck := request.(*health.HealthCheckRequest); isCheck {
				return &health.HealthCheckResponse{Status: m.health}, nil
			}
			return m.answer(ctx, request, int(m.requests.Add(1)))
		}))
		ddqv1.RegisterDelayQueueServiceServer(server, ddqv1.UnimplementedDelayQueueServiceServer{})
		if m.health != 0 {
			health.RegisterHealthServer(server, health.UnimplementedHealthServer{})
		}
		go server.Serve(listener)
		t.Cleanup(server.Stop)
		addresses = append(addresses, address.String())
		dialers[address.String()] = func(ctx context.Context) (net.Conn, error) {
			if m.connections.Add(1); m.answer == nil {
				return nil, net.ErrClosed
			}
			conn, err := listener.DialContext(ctx)
			return namedConn{conn, address}, err
		}
	}
	return addresses, grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) { return dialers[address](ctx) })
}

func dialList(t *testing.T, members ...*listed) *Client {
	addresses, dialer := listOf(t, members...)
	return dial(t, Options{Address: "ipv4:" + strings.Join(addresses, ",")}, dialer)
}

// failing returns a server that fails with the reason while it is down, as it is at first.
func failing(reason Reason, answer answerFunc) *listed {
	m := &listed{}
	m.isDown.Store(true)
	m.answer = func(ctx context.Context, request any, number int) (any, error) {
		if m.isDown.Load() {
			return nil, rejection(codes.Unavailable, reason).Err()
		}
		return answer(ctx, request, number)
	}
	return m
}

func TestACallReachesTheOnlyServerWithAStore(t *testing.T) {
	for reason, moves := range map[Reason]bool{
		"STORE_UNREACHABLE": true, "WRITE_OUTCOME_UNKNOWN": true, "NOT_ENOUGH_REPLICAS": true,
		"ROLLBACK_DETECTED": false, "CLOCK_UNSAFE": false,
	} {
		synctest.Test(t, func(t *testing.T) {
			outdated, unready := failing(reason, nil), failing(reason, nil)
			outdated.health, unready.health = health.HealthCheckResponse_SERVING, health.HealthCheckResponse_NOT_SERVING
			client := dialList(t, failing(reason, nil), outdated, unready, &listed{}, &listed{answer: queue(0, nil)})
			equal(t, string(reason), client.Cancel(t.Context(), "jobs", "a") == nil, moves)
			equal(t, "requests to a server that is not serving", unready.requests.Load(), 0)
		})
	}
}

func TestAClientReturnsToARecoveredServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first, second := failing("STORE_UNREACHABLE", queue(0, nil)), failing("STORE_UNREACHABLE", queue(0, nil))
		client := dialList(t, first, second)
		for _, good := range []*listed{second, first, second} {
			first.isDown.Store(good != first)
			second.isDown.Store(good != second)
			equal(t, "error", client.Cancel(t.Context(), "jobs", "a"), nil)
		}
	})
}

func TestAWorkerKeepsItsLeaseWhenTheItemsOfABatchFail(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		answer, lost := queue(9*time.Second, nil, "a", "b"), rejection(codes.Unavailable, "STORE_UNREACHABLE").Proto()
		first := &listed{answer: func(ctx context.Context, request any, _ int) (any, error) {
			if _, ok := request.(*ddqv1.BatchExtendRequest); ok {
				return &ddqv1.BatchExtendResponse{Results: []*ddqv1.BatchExtendResult{{Status: lost}, {Status: lost}}}, nil
			}
			return answer(ctx, request, 0)
		}}
		var kept atomic.Int32
		client := dialList(t, first, &listed{answer: queue(9*time.Second, nil)})
		defer work(t, client, WorkerOptions{Concurrency: 2}, func(ctx context.Context, _ *Job) error {
			if sleep(ctx, 20*time.Second) {
				kept.Add(1)
			}
			return nil
		})()
		time.Sleep(21 * time.Second)
		equal(t, "kept leases", kept.Load(), 2)
	})
}

func TestCallsInFlightFinishOnTheOldServerAndMoveNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first := &listed{answer: func(ctx context.Context, request any, _ int) (any, error) {
			if _, isPoll := request.(*ddqv1.RetrieveRequest); isPoll {
				sleep(ctx, 20*time.Second)
				return &ddqv1.RetrieveResponse{}, nil
			}
			if request.(*ddqv1.CancelRequest).Id == "late" {
				sleep(ctx, 5*time.Second)
			}
			return nil, rejection(codes.Unavailable, "STORE_UNREACHABLE").Err()
		}}
		second, third := &listed{answer: queue(0, nil)}, &listed{answer: queue(0, nil)}
		client, done := dialList(t, first, second, third), make(chan error)
		go func() { done <- client.Cancel(t.Context(), "jobs", "late") }()
		go func() {
			_, err := ddqv1.NewDelayQueueServiceClient(client.Conn()).Retrieve(t.Context(), &ddqv1.RetrieveRequest{})
			done <- err
		}()
		synctest.Wait()
		equal(t, "error", client.Cancel(t.Context(), "jobs", "a"), nil)
		equal(t, "the late call", <-done, nil)
		equal(t, "the poll", <-done, nil)
		equal(t, "connections to the third server", third.connections.Load(), 0)
	})
}

func TestAFailoverDelaysNoRetry(t *testing.T) {
	for _, count := range []int{1, 3} {
		synctest.Test(t, func(t *testing.T) {
			var members []*listed
			var last atomic.Int64
			for range count {
				members = append(members, &listed{answer: func(_ context.Context, _ any, _ int) (any, error) {
					now := time.Now().UnixNano() // of the bubble's fake clock
					if before := last.Swap(now); before != 0 && time.Duration(now-before) > 3*backoffMax/2 {
						t.Errorf("a retry came after %v", time.Duration(now-before))
					}
					return nil, rejection(codes.Unavailable, "STORE_UNREACHABLE").Err()
				}})
			}
			equal(t, "the error is definite", is(dialList(t, members...).Cancel(t.Context(), "jobs", "a"), "STORE_UNREACHABLE"), true)
			equal(t, fmt.Sprint("one connection with ", count), members[0].connections.Load() == 1, count == 1)
		})
	}
}

func TestAClientMovesAmongTheAddressesOfAName(t *testing.T) {
	defer resolver.Register(resolver.Get("dns"))
	synctest.Test(t, func(t *testing.T) {
		addresses, dialer := listOf(t, failing("STORE_UNREACHABLE", nil), &listed{answer: queue(0, nil)})
		dns := manual.NewBuilderWithScheme("dns")
		dns.InitialState(resolver.State{Addresses: []resolver.Address{{Addr: addresses[0]}, {Addr: addresses[1]}}})
		resolver.Register(dns)
		equal(t, "error", dial(t, Options{Address: "ddq.test:1"}, dialer).Cancel(t.Context(), "jobs", "a"), nil)
	})
}
