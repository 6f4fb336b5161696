// The driver of ddq's Go client, for the failover comparison and the conformance suite.
package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/signal"
	"strconv"
	"sync"
	"syscall"
	"time"

	"ddq"
	pb "ddq/ddqv1"
)

var topic = cmp.Or(os.Getenv("TOPIC"), "application")

var features = []string{
	"block", "close", "conflicts", "crash", "delay", "errors", "exit", "hang", "headers", "key-limit", "lease",
	"name-server", "past-delay", "prefetch", "report", "results", "second-signal", "tls",
}

func main() {
	if server := os.Getenv("NAME_SERVER"); server != "" {
		net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
			return net.Dial("udp", server)
		}}
	}
	client, err := ddq.Connect(ddq.Options{Timeout: 2 * time.Minute})
	must(err)
	if os.Args[len(os.Args)-1] == "worker" {
		work(client)
		return
	}
	serve(fields{"features": features}, func(r request) {
		ctx := context.Background()
		switch r.Type {
		case "enqueue":
			task := ddq.Task{ID: r.ID, Payload: []byte(r.Payload), Delay: r.delay(), Headers: r.Options.Headers}
			task.Key, task.KeyLimit = r.Key, r.Options.KeyLimit
			if r.Options.GenerateID {
				task.ID = ""
			}
			task.OnConflict = pb.OnConflict(pb.OnConflict_value["ON_CONFLICT_"+r.OnConflict])
			enqueued, err := enqueue(ctx, client, task, r.Options.Call)
			if err == nil && r.Options.Call != "" {
				emit("result", fields{"op": r.Type, "id": r.ID, "outcome": "ok", "created": enqueued.Created})
				return
			}
			result(r, err, !errors.Is(err, ddq.ErrOutcomeUnknown))
		case "cancel":
			err := client.Cancel(ctx, topic, r.ID)
			// The cancel of a running task has an effect: no further attempt starts.
			result(r, err, !errors.Is(err, ddq.ErrOutcomeUnknown) && !errors.Is(err, ddq.ErrTaskLeased))
		case "call":
			ctx, cancel := context.WithTimeout(ctx, time.Duration(r.Options.TimeoutMs)*time.Millisecond)
			defer cancel()
			data, err := client.Wait(ctx, topic, r.ID)
			if err == nil && string(data) != r.Options.Expected {
				err = fmt.Errorf("the result is %q", data)
			}
			result(r, err, true)
		case "inspect":
			ctx, cancel := context.WithTimeout(ctx, time.Minute)
			defer cancel()
			emit("inventory", inventory(ctx, pb.NewDelayQueueServiceClient(client.Conn())))
		}
	})
}

func enqueue(ctx context.Context, client *ddq.Client, task ddq.Task, call string) (ddq.Enqueued, error) {
	if call != "batch" {
		return client.Enqueue(ctx, topic, task)
	}
	results, err := client.EnqueueBatch(ctx, topic, []ddq.Task{task})
	return results[0], err
}

// work stops gracefully at the first signal, and closes the client at the second or on request.
func work(client *ddq.Client) {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	closeClient := sync.OnceFunc(func() { must(client.Close()) })
	signals := make(chan os.Signal, 2)
	signal.Notify(signals, syscall.SIGTERM)
	go func() {
		<-signals
		stop()
		<-signals
		closeClient()
	}()
	go func() {
		serve(fields{}, func(request) { closeClient() })
		stop()
	}()
	must(client.Work(ctx, topic, handle, ddq.WorkerOptions{
		Concurrency: setting("SLOTS", concurrency),
		Grace:       time.Duration(setting("GRACE_MS", 5_000)) * time.Millisecond,
		Lease:       time.Duration(setting("LEASE_MS", 0)) * time.Millisecond,
		Prefetch:    os.Getenv("PREFETCH") == "1" || os.Args[1] == "prefetch",
	}))
	closeClient()
}

func setting(name string, fallback int) int {
	value, err := strconv.Atoi(cmp.Or(os.Getenv(name), strconv.Itoa(fallback)))
	must(err)
	return value
}

func inventory(ctx context.Context, client pb.DelayQueueServiceClient) fields {
	found := map[bool][]string{false: {}, true: {}}
	for _, state := range []pb.TaskState{
		pb.TaskState_TASK_STATE_SCHEDULED, pb.TaskState_TASK_STATE_READY,
		pb.TaskState_TASK_STATE_LEASED, pb.TaskState_TASK_STATE_DEAD,
	} {
		dead := state == pb.TaskState_TASK_STATE_DEAD
		for token, more := "", true; more; more = token != "" {
			page, err := client.ListTasks(ctx, &pb.ListTasksRequest{Topic: topic, State: state, PageToken: token})
			if err != nil {
				return fields{"error": err.Error()}
			}
			for _, task := range page.Tasks {
				found[dead] = append(found[dead], task.Id)
			}
			token = page.NextPageToken
		}
	}
	return fields{"pending": found[false], "exhausted": found[true]}
}
