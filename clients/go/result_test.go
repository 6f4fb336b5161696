package ddq

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"ddq/ddqv1"
)

func TestAnAckCarriesTheResultOfItsOwnAttempt(t *testing.T) {
	for _, prefetch := range []bool{false, true} {
		client, server := serve(t, Options{}, queue(time.Hour, nil, "snoozed", "empty", "large", "reused", "snoozed"))
		var first sync.Once
		stop := work(t, client, WorkerOptions{NoPrefetch: !prefetch}, func(_ context.Context, job *Job) (err error) {
			switch data := []byte("data"); job.ID {
			case "snoozed":
				first.Do(func() { job.SetResult(data); err = Snooze(time.Second) })
			case "empty":
				job.SetResult(nil)
			case "large":
				job.SetResult(make([]byte, 64<<10+1))
			case "reused":
				job.SetResult(data)
				clear(data)
			}
			return err
		})
		eventually(t, "all acks", func() bool { return len(acked(server)) == 4 })
		stop()
		want := map[string]string{"snoozed": `false "" false`, "empty": `true "" false`, "large": `false "" true`, "reused": `true "data" false`}
		for _, request := range sent[*ddqv1.BatchAckRequest](server, "BatchAck") {
			for _, item := range request.Items {
				equal(t, item.Id, fmt.Sprintf("%v %q %v", item.Result != nil, item.Result, item.ResultDropped), want[item.Id])
			}
		}
	}
}

func TestLargeResultsAreSplitAndEachLossIsLoggedOnce(t *testing.T) {
	for stored, advice := range map[ddqv1.ResultStatus][]string{
		ddqv1.ResultStatus_RESULT_STATUS_DROPPED: {"64 KiB", "budget"},
		ddqv1.ResultStatus_RESULT_STATUS_NONE:    {"64 KiB"},
	} {
		client, server := serve(t, Options{}, func(_ context.Context, request any, _ int) (any, error) {
			accepted := []*ddqv1.BatchAckResult{{Result: &ddqv1.AckResult{ResultStatus: stored}}}
			return &ddqv1.BatchAckResponse{Results: slices.Repeat(accepted, len(request.(*ddqv1.BatchAckRequest).Items))}, nil
		})
		var log strings.Builder
		client.log = slog.New(slog.NewTextHandler(&log, nil))
		w := &worker{Client: client, settling: t.Context(), acks: make(chan *pendingAck, 40)}
		for n := range 40 {
			w.queueAck(lease{LeasedTask: &ddqv1.LeasedTask{Task: &ddqv1.Task{Id: fmt.Sprint(n)}}}, make([]byte, 64<<10+n%2))
		}
		close(w.acks)
		w.sendAcks()
		equal(t, "acks", len(acked(server)), 40)
		equal(t, "batches", len(sent[*ddqv1.BatchAckRequest](server, "BatchAck")), 3)
		equal(t, "warnings", strings.Count(log.String(), "not stored"), len(advice))
		for _, text := range advice {
			equal(t, text, strings.Contains(log.String(), text), true)
		}
	}
}
