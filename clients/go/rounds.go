package ddq

import (
	"sync"
	"sync/atomic"
	"time"
)

const (
	// A round pauses its topic for this long at most; then it excludes only other suspects.
	aloneMax = 10 * time.Second
	// No pause lasts longer. A worker that stopped waiting sooner would lease tasks only to release them.
	pauseMax = stopWait + 2*aloneMax
	// After rounds have paused for aloneMax in total, the tasks behind the suspects run for this long.
	othersTurn = 3 * time.Second
	// Another topic waits this long for rounds if its next tasks are probably at risk, because a crash
	// uses the attempt of a task that is merely leased. Then the worker snoozes such tasks instead.
	holdMax = 3 * time.Second
	// The snooze of a last attempt that is no suspect.
	atRiskDelay = time.Second
	// So many suspects run one at a time, and then the rounds double.
	singleRounds = 10
	// A suspect that arrives this long after the last round comes from another crash.
	forgetAfter = time.Minute
)

// processIsolation is shared by all clients, since a crash ends them all.
var processIsolation isolation

// isolation decides when suspects run. A task that crashes the process costs every task beside it
// an attempt. They all get the same backoff and meet again, so they would die together. Suspects
// therefore run in rounds, one round at a time; see ADR 022.
type isolation struct {
	unsettled atomic.Int64 // leases whose result the server has not confirmed
	fragile   atomic.Int64 // the fragile leases among them

	mutex    sync.Mutex
	running  int              // suspects of the current round
	paused   bool             // the current round keeps other tasks from starting
	topic    string           // the topic that the pause is narrowed to, if any
	spare    map[string]int64 // by topic, the unsettled leases of healthy tasks with attempts to spare
	cleared  int              // suspects that ended without a crash
	spent    time.Duration    // the pauses since the last turn of the other tasks
	turnEnd  time.Time
	lastSeen time.Time // when the latest suspect ended
}

// count adds a lease to the unsettled ones with 1, and removes it with -1.
func (s *isolation) count(isFragile bool, change int64) {
	s.unsettled.Add(change)
	if isFragile {
		s.fragile.Add(change)
	}
}

// track counts a lease of a topic; see count.
func (s *isolation) track(topic string, r risk, change int64) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.count(r == fragile, change)
	if r != spareAttempts {
		return
	}
	if s.spare == nil {
		s.spare = map[string]int64{}
	}
	if s.spare[topic] += change; s.spare[topic] == 0 {
		delete(s.spare, topic)
	}
}

// narrow limits the pause that has just begun to one topic, and to the tasks at risk of the others.
func (s *isolation) narrow(topic string) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.topic = topic
}

// isElsewhere reports whether the current pause belongs to another topic.
func (s *isolation) isElsewhere(topic string) bool {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	return s.topic != "" && s.topic != topic
}

// begin starts a round and its pause, and returns how many of the offered suspects belong to it.
// If none does, the suspects are to be snoozed for the delay, or released if that is 0.
func (s *isolation) begin(offered int) (size int, delay time.Duration) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	switch {
	case s.paused:
		return 0, 0
	case s.running > 0:
		return 0, aloneMax
	case time.Now().Before(s.turnEnd):
		return 0, othersTurn
	case time.Since(s.lastSeen) > forgetAfter:
		s.cleared, s.spent = 0, 0
	}
	s.running, s.paused = min(offered, s.width()), true
	return s.running, 0
}

// width returns the size limit of a round. The caller holds the mutex.
func (s *isolation) width() int { return max(1, 2+s.cleared-singleRounds) }

// end records that a suspect has left its round.
func (s *isolation) end(hasRun bool) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.running--
	s.lastSeen = time.Now()
	if hasRun {
		s.cleared++
	}
}

// resume ends a pause of the given length, and returns the size limit of the next round.
func (s *isolation) resume(pause time.Duration) int {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.paused, s.topic = false, ""
	if s.spent += pause; s.spent >= aloneMax {
		s.spent, s.turnEnd = 0, time.Now().Add(othersTurn)
	}
	return s.width()
}

// endTurn lets the next round begin at once.
func (s *isolation) endTurn() {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.turnEnd = time.Time{}
}

// admits reports whether a task may start. Once a suspect is cleared, only fragile tasks pause.
func (s *isolation) admits(isFragile bool) bool {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	return !s.paused || (s.cleared > 0 && !isFragile)
}

// mayRun reports whether the tasks that must not run beside the current round are settled.
func (s *isolation) mayRun() bool {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if s.cleared > 0 {
		return int(s.fragile.Load()) == s.running
	}
	atRisk := s.unsettled.Load()
	for topic, count := range s.spare {
		if topic != s.topic {
			atRisk -= count
		}
	}
	return int(atRisk) == s.running
}

// hasEnded reports whether all suspects have left the current round.
func (s *isolation) hasEnded() bool {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	return s.running == 0
}
