package ddq

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"ddq/ddqv1"
)

// playRound runs a round of up to 100 suspects, and returns its size.
func playRound(s *isolation, pause time.Duration) int {
	size, _ := s.begin(100)
	for range size {
		s.end(true)
	}
	s.resume(pause)
	return size
}

func TestRoundsWidenAndStartNarrowAfterAnotherCrash(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s isolation
		var sizes []int
		for range 14 {
			sizes = append(sizes, playRound(&s, 0))
		}
		equal(t, "sizes", fmt.Sprint(sizes), "[1 1 1 1 1 1 1 1 1 1 2 4 8 16]")
		time.Sleep(2 * forgetAfter)
		equal(t, "size later", playRound(&s, 0), 1)
	})
}

func TestAfterAClearedSuspectOnlyFragileTasksStayApart(t *testing.T) {
	var s isolation
	s.count(false, 1) // an ordinary task
	s.count(true, 1)  // the suspect
	for _, isCleared := range []bool{false, true} {
		s.begin(1)
		equal(t, "an ordinary task starts", s.admits(false), isCleared)
		equal(t, "a fragile task starts", s.admits(true), false)
		equal(t, "the round starts beside an ordinary task", s.mayRun(), isCleared)
		s.count(true, 1)
		equal(t, "the round starts beside a fragile task", s.mayRun(), false)
		s.count(true, -1)
		s.end(true)
		s.resume(0)
	}
}

func TestTheTasksBehindSuspectsGetATurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s isolation
		for range 3 {
			equal(t, "size", playRound(&s, 4*time.Second), 1)
		}
		equal(t, "in the turn", fmt.Sprint(s.begin(1)), "0 3s")
		time.Sleep(othersTurn)
		equal(t, "after the turn", fmt.Sprint(s.begin(1)), "1 0s")
	})
}

func TestALastAttemptSharesNoRound(t *testing.T) {
	for attempts, want := range map[[4]uint32]string{{1, 3, 5, 4}: "[3 4]", {1, 5, 3, 5}: "[5]"} {
		var leases []lease
		for _, attempt := range attempts {
			task := &ddqv1.Task{Attempt: attempt, LastError: blockedNote, RetryPolicy: &ddqv1.RetryPolicy{MaxAttempts: new(uint32(5))}}
			leases = append(leases, lease{LeasedTask: &ddqv1.LeasedTask{Task: task}})
		}
		group, rest := candidates(leases)
		var got []uint32
		for _, l := range group {
			got = append(got, l.Task.Attempt)
		}
		equal(t, "attempts of the round", fmt.Sprint(got), want)
		equal(t, "leases", len(group)+len(rest), len(leases))
	}
}

func TestALastRetryIsFragileButAnOnlyAttemptIsNot(t *testing.T) {
	for attempt, want := range map[uint32]bool{1: false, 2: true} {
		task := &ddqv1.Task{Attempt: attempt, RetryPolicy: &ddqv1.RetryPolicy{MaxAttempts: &attempt}}
		equal(t, fmt.Sprint("attempt ", attempt), lease{LeasedTask: &ddqv1.LeasedTask{Task: task}}.isFragile(), want)
	}
}

func TestAllClientsShareTheIsolation(t *testing.T) {
	first, second := must(Connect(Options{Address: "unix:first"})), must(Connect(Options{Address: "unix:second"}))
	defer first.Close()
	defer second.Close()
	equal(t, "shared", first.isolation == second.isolation, true)
}

func TestARoundWaitsOnlyForItsTopicAndForTasksAtRisk(t *testing.T) {
	for _, topic := range []string{"reports", "codes"} {
		for _, r := range []risk{spareAttempts, onlyAttempt, fragile} {
			var s isolation
			s.track("reports", fragile, 1)
			s.begin(1)
			s.narrow("reports")
			s.track(topic, r, 1)
			equal(t, fmt.Sprint(topic, r), s.mayRun(), topic == "codes" && r == spareAttempts)
		}
	}
}

func TestHealthyTasksRunDuringThePauseOfAnotherTopic(t *testing.T) {
	t.Parallel()
	client, server := serve(t, Options{}, edited(queue(time.Hour, nil, "last", "healthy"), func(l *ddqv1.LeasedTask) {
		if l.Task.Id == "last" {
			l.Task.Attempt, l.Task.RetryPolicy = 2, &ddqv1.RetryPolicy{MaxAttempts: new(uint32(2))}
		}
	}))
	client.isolation.begin(1)
	client.isolation.narrow("another")
	started := make(chan string, 2)
	defer work(t, client, WorkerOptions{}, func(_ context.Context, job *Job) error {
		started <- job.ID
		return nil
	})()
	eventually(t, "a snooze", func() bool { return len(sent[*ddqv1.SnoozeRequest](server, "Snooze")) == 1 })
	equal(t, "started", <-started, "healthy")
}
