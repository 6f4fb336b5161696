package ddq

import (
	"sync"
	"time"

	"ddq/ddqv1"
)

const (
	resultMaxBytes       = 64 << 10
	batchResultsMaxBytes = 512 << 10 // a server accepts 3 MiB, but common proxies limit a request to 1 MB
	warningInterval      = time.Minute
)

// checkResult warns if an accepted ack did not store the result that its handler had set.
func (w *worker) checkResult(item *ddqv1.BatchAckItem, reply *ddqv1.BatchAckResult) {
	if (item.Result == nil && !item.ResultDropped) || reply.Status.GetCode() != 0 {
		return
	}
	var reason string
	switch {
	case item.ResultDropped:
		reason = "the result exceeds 64 KiB; store the data elsewhere, and set a reference"
	case reply.Result.GetResultStatus() == ddqv1.ResultStatus_RESULT_STATUS_DROPPED:
		reason = "the budget for results is used up; raise the servers' --result-budget-bytes"
	}
	if reason != "" && w.lostResults.allows(reason) {
		w.log.Warn("the task succeeded, but its result is not stored", "topic", w.topic, "id", item.Id, "reason", reason)
	}
}

// A throttle allows each warning once per warningInterval.
type throttle struct {
	mutex  sync.Mutex
	logged map[string]time.Time
}

func (t *throttle) allows(warning string) bool {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	if time.Since(t.logged[warning]) < warningInterval {
		return false
	}
	if t.logged == nil {
		t.logged = map[string]time.Time{}
	}
	t.logged[warning] = time.Now()
	return true
}
