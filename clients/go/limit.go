package ddq

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/stats"
)

const (
	// This exceeds the server's store timeout of 5 s, so a live server answers first, also in a failover.
	defaultReplyWait   = 6 * time.Second
	slowBytesPerSecond = 16 << 10
	retryTimeMin       = 3 * time.Second
	firstTokenWait     = time.Second
)

var (
	errNoReply = errors.New("the server did not answer in time")
	errNoToken = errors.New("the token source did not answer in time")
)

// An attemptLimit notices the attempts of one call that get no reply, so that a retry can reach
// another server. Pings do not find a hung server behind a proxy, because the proxy answers them.
type attemptLimit struct {
	exceeded int // how many attempts were overdue
	// If set, an overdue attempt is reported here and stays open. Otherwise it is cancelled.
	overdue chan<- struct{}
	release func() // if set, frees the overdue attempt's slot for its retry

	tokenWait   time.Duration // if set, an attempt is also overdue once its token source has taken this long
	awaitsToken atomic.Bool   // gRPC has asked for the attempt's credentials, and has not sent it
}

// A replyTimer runs from when a request is sent until its reply begins.
type replyTimer struct {
	*time.Timer
	limit   time.Duration
	attempt *attemptLimit
}

// Keys of context values.
type (
	callStateKey  struct{}
	replyTimerKey struct{}
)

// next returns the limit of an attempt that shares the network with requests of so many bytes.
func (a *attemptLimit) next(replyWait time.Duration, bytes int64) time.Duration {
	return (replyWait + time.Duration(bytes)*time.Second/slowBytesPerSecond) << a.exceeded
}

// run makes one attempt, and returns errNoReply if it was cancelled at the limit.
func (a *attemptLimit) run(ctx context.Context, limit time.Duration, send func(context.Context) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	timer := time.AfterFunc(time.Hour, func() {
		if deadline, _ := ctx.Deadline(); time.Until(deadline) < retryTimeMin {
			return
		}
		if a.overdue == nil {
			cancel(errNoReply)
			return
		}
		if a.release != nil {
			a.release()
		}
		select {
		case a.overdue <- struct{}{}:
		default:
		}
	})
	timer.Stop() // replyWatcher starts the timer, so that connecting does not count.
	defer timer.Stop()
	err := send(context.WithValue(ctx, replyTimerKey{}, replyTimer{timer, limit, a}))
	if err != nil && context.Cause(ctx) == errNoReply {
		a.exceeded++
		return errNoReply
	}
	return err
}

// beginTokenWait notes that gRPC is collecting the credentials of the attempt that ctx belongs to.
func beginTokenWait(ctx context.Context) {
	if timer, ok := ctx.Value(replyTimerKey{}).(replyTimer); ok {
		timer.attempt.awaitsToken.Store(true)
		if wait := timer.attempt.tokenWait; wait > 0 {
			timer.Reset(wait)
		}
	}
}

// replyWatcher is the stats.Handler that starts and stops each replyTimer.
type replyWatcher struct{}

func (replyWatcher) HandleRPC(ctx context.Context, event stats.RPCStats) {
	if timer, ok := ctx.Value(replyTimerKey{}).(replyTimer); ok {
		switch event.(type) {
		case *stats.OutHeader:
			timer.attempt.awaitsToken.Store(false)
			timer.Reset(timer.limit)
		case *stats.InHeader:
			timer.Stop()
		}
	}
}

func (replyWatcher) TagRPC(ctx context.Context, _ *stats.RPCTagInfo) context.Context   { return ctx }
func (replyWatcher) TagConn(ctx context.Context, _ *stats.ConnTagInfo) context.Context { return ctx }
func (replyWatcher) HandleConn(context.Context, stats.ConnStats)                       {}
