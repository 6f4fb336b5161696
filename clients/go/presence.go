package ddq

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"ddq/ddqv1"

	"google.golang.org/protobuf/types/known/durationpb"
)

const reportedTasksMax = 5

// These are variables so that tests can change them.
var (
	reportInterval    = 5 * time.Second
	reportTimeout     = 5 * time.Second
	lastReportTimeout = time.Second
)

// presence reports a worker's identity and running tasks, which `ddq workers` lists.
type presence struct {
	stub            ddqv1.DelayQueueServiceClient
	id, name, topic string
	slots           int

	mutex sync.Mutex
	tasks map[*ddqv1.LeasedTask]time.Time // when each task that occupies a slot was started
}

func newPresence(client *Client, topic string, options WorkerOptions) *presence {
	name := options.Name
	if name == "" {
		host, _ := os.Hostname() // Without a host name, the list still shows the worker's address.
		name = fmt.Sprintf("%s:%d", host, os.Getpid())
	}
	return &presence{
		stub: client.stub, id: rand.Text(), topic: topic, slots: options.Concurrency,
		name:  strings.ToValidUTF8(name, "?"), // Protobuf cannot send invalid UTF-8.
		tasks: map[*ddqv1.LeasedTask]time.Time{},
	}
}

// track counts a task as running until the returned function is called.
func (p *presence) track(task *ddqv1.LeasedTask) (untrack func()) {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	p.tasks[task] = time.Now()
	return func() {
		p.mutex.Lock()
		defer p.mutex.Unlock()
		delete(p.tasks, task)
	}
}

// start sends a report now and after each interval, until ctx ends. The worker is reported as
// draining once fetching has ended. The returned function ends the reports with a last one, which
// removes the worker from the list.
func (p *presence) start(ctx, fetching context.Context) (stop func()) {
	periodic, cancel := context.WithCancel(ctx)
	var sender sync.WaitGroup
	sender.Go(func() {
		for periodic.Err() == nil {
			next := time.Now().Add(reportInterval)
			p.send(periodic, reportTimeout, p.report(fetching.Err() != nil))
			sleep(periodic, time.Until(next))
		}
	})
	return func() {
		cancel()
		sender.Wait()
		last := p.report(true)
		last.Stopped = true
		p.send(ctx, lastReportTimeout, last)
	}
}

// send ignores errors: no task depends on a report.
func (p *presence) send(ctx context.Context, timeout time.Duration, report *ddqv1.ReportWorkerRequest) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	_, _ = p.stub.ReportWorker(ctx, report)
}

// report describes the worker now, with the tasks that it has held longest.
func (p *presence) report(draining bool) *ddqv1.ReportWorkerRequest {
	type held struct {
		id    string
		since time.Time
	}
	var running []held
	p.mutex.Lock()
	for leased, since := range p.tasks {
		running = append(running, held{leased.Task.Id, since})
	}
	p.mutex.Unlock()
	slices.SortFunc(running, func(a, b held) int { return a.since.Compare(b.since) })

	report := &ddqv1.ReportWorkerRequest{
		WorkerId: p.id, Topics: []string{p.topic}, Name: p.name, Library: "ddq-go", LibraryVersion: version,
		Slots: uint32(p.slots), BusySlots: uint32(len(running)), Draining: draining,
	}
	now := time.Now()
	for _, task := range running[:min(len(running), reportedTasksMax)] {
		report.Tasks = append(report.Tasks, &ddqv1.ReportedTask{Topic: p.topic, Id: task.id, HeldFor: durationpb.New(now.Sub(task.since))})
	}
	return report
}
