package ddq

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"ddq/ddqv1"
)

// Programs build Enqueued without keys, and compare it.
var _ = Enqueued{"a", true, time.Time{}, nil, false} == Enqueued{}

// serveStates starts a server on which every id exists, in the state that the id names.
func serveStates(t *testing.T) (*Client, *strings.Builder) {
	existing := func(task *ddqv1.TaskSpec) *ddqv1.EnqueueResult {
		return &ddqv1.EnqueueResult{State: ddqv1.TaskState(ddqv1.TaskState_value["TASK_STATE_"+task.Id])}
	}
	client, _ := serve(t, Options{}, func(_ context.Context, request any, _ int) (any, error) {
		if single, ok := request.(*ddqv1.EnqueueRequest); ok {
			return &ddqv1.EnqueueResponse{Result: existing(single.Task)}, nil
		}
		reply := &ddqv1.BatchEnqueueResponse{}
		for _, item := range request.(*ddqv1.BatchEnqueueRequest).Items {
			reply.Results = append(reply.Results, &ddqv1.BatchEnqueueResult{Result: existing(item.Task)})
		}
		return reply, nil
	})
	log := &strings.Builder{}
	client.log = slog.New(slog.NewTextHandler(log, nil))
	return client, log
}

func TestAnEnqueueReturnsTheStateOrWarnsOfAFinishedID(t *testing.T) {
	for state, isFinished := range map[string]bool{
		"UNSPECIFIED": false, "SCHEDULED": false, "READY": false, "LEASED": false,
		"SUCCEEDED": true, "DEAD": true, "CANCELLED": true, "PURGED": true,
	} {
		t.Run(state, func(t *testing.T) {
			client, log := serveStates(t)
			task := Task{ID: state}
			single := must(client.EnqueueWithState(t.Context(), "jobs", task))
			equal(t, "state", stateName(single.State), state)
			equal(t, "batch", must(client.EnqueueBatchWithState(t.Context(), "jobs", []Task{task}))[0], single)
			must(client.Enqueue(t.Context(), "jobs", Task{ID: state, OnConflict: ddqv1.OnConflict_ON_CONFLICT_RETURN_EXISTING}))
			equal(t, "log", log.String(), "")

			equal(t, "result", must(client.Enqueue(t.Context(), "jobs", task)), single.Enqueued)
			equal(t, "warns", log.Len() > 0, isFinished)
			equal(t, "names the task", strings.Contains(log.String(), fmt.Sprintf("topic=jobs id=%s state=%[1]s", state)), isFinished)
		})
	}
}

func TestABatchWarnsOnceOfItsFinishedIDs(t *testing.T) {
	client, log := serveStates(t)
	tasks := []Task{{ID: "invalid", KeyLimit: -1}, {ID: "READY"}, {ID: "CANCELLED"}, {ID: "DEAD"}}
	results, err := client.EnqueueBatch(t.Context(), "jobs", tasks)
	equal(t, "fails", err != nil, true)
	for i, result := range results {
		equal(t, "id", result.ID, tasks[i].ID)
	}
	equal(t, "lines", strings.Count(log.String(), "\n"), 1)
	equal(t, "names the first", strings.Contains(log.String(), "id=CANCELLED state=CANCELLED count=2"), true)
}
