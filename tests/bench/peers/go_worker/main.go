// The worker of ddq's Go library; peers/driver.py describes the job. It is built inside a copy of
// clients/go, so it has no module of its own.
package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"reflect"
	"sync"
	"syscall"
	"time"

	"ddq"
)

const (
	topic         = "bench"
	duplicateWait = 300 * time.Millisecond
)

type job struct {
	Address     string  `json:"address"`
	Count       int     `json:"count"`
	Concurrency int     `json:"concurrency"`
	Prefetch    int     `json:"prefetch"`
	HandlerMs   int64   `json:"handler_ms"`
	LimitS      float64 `json:"limit_s"`
	Stop        string  `json:"stop"`
	Out         string  `json:"out"`
}

// deliveries holds a line for each delivery: the task's number, its due time, and the time of the call.
type deliveries struct {
	mutex sync.Mutex
	lines bytes.Buffer
	count int
}

func (d *deliveries) record(payload []byte) {
	atMs := float64(time.Now().UnixMicro()) / 1000
	d.mutex.Lock()
	defer d.mutex.Unlock()
	fmt.Fprintf(&d.lines, "%s %s %.3f\n", payload[:10], payload[10:23], atMs)
	d.count++
}

func (d *deliveries) complete(j job) bool {
	_, err := os.Stat(j.Stop)
	d.mutex.Lock()
	defer d.mutex.Unlock()
	return d.count >= j.Count || err == nil
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func cpuSeconds() float64 {
	var used syscall.Rusage
	check(syscall.Getrusage(syscall.RUSAGE_SELF, &used))
	return time.Duration(used.Utime.Nano() + used.Stime.Nano()).Seconds()
}

func main() {
	var j job
	check(json.Unmarshal([]byte(os.Args[1]), &j))
	client, err := ddq.Connect(ddq.Options{Address: j.Address})
	check(err)
	defer client.Close()

	var seen deliveries
	handle := func(_ context.Context, task *ddq.Job) error {
		seen.record(task.Payload)
		time.Sleep(time.Duration(j.HandlerMs) * time.Millisecond)
		return nil
	}
	options := ddq.WorkerOptions{Concurrency: j.Concurrency}
	// The library of a baseline may not have this field.
	if field := reflect.ValueOf(&options).Elem().FieldByName("Prefetch"); field.IsValid() {
		field.SetBool(j.Prefetch > 0)
	}
	ctx, stop := context.WithCancel(context.Background())
	var worker sync.WaitGroup
	worker.Go(func() { check(client.Work(ctx, topic, handle, options)) })
	fmt.Println(`{"ready": true}`)

	before, end := cpuSeconds(), time.Now().Add(time.Duration(j.LimitS*float64(time.Second)))
	for !seen.complete(j) && time.Now().Before(end) {
		time.Sleep(50 * time.Millisecond)
	}
	used := cpuSeconds() - before
	time.Sleep(duplicateWait)
	stop()
	worker.Wait()
	check(os.WriteFile(j.Out, seen.lines.Bytes(), 0o644))
	fmt.Printf("{\"delivered\": %d, \"cpu_s\": %f}\n", seen.count, used)
}
