// The protocol of docs/reference/drivers.md. The build copies this file beside each Go driver.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"hash/crc32"
	"io"
	"log"
	"os"
	"time"
)

const concurrency = 10

type fields map[string]any

type request struct {
	Type, ID, Payload, Key string
	DelayMs                int    `json:"delay_ms"`
	OnConflict             string `json:"on_conflict"`
	Options                struct {
		GenerateID bool `json:"generate_id"`
		Call       string
		Headers    map[string]string
		KeyLimit   int `json:"key_limit"`
		TimeoutMs  int `json:"timeout_ms"`
		Expected   string
	}
}

func (r request) delay() time.Duration { return time.Duration(r.DelayMs) * time.Millisecond }

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func emit(kind string, line fields) {
	line["type"], line["at_ms"] = kind, float64(time.Now().UnixMicro())/1000
	must(json.NewEncoder(os.Stdout).Encode(line))
}

// result answers a request. definite says that an error certainly had no effect.
func result(r request, err error, definite bool) {
	line := fields{"op": r.Type, "id": r.ID, "outcome": "ok"}
	if err != nil {
		line["outcome"], line["error"] = "unknown", err.Error()
		if definite {
			line["outcome"] = "failed"
		}
	}
	emit("result", line)
}

// serve answers requests concurrently until stdin closes.
func serve(ready fields, answer func(request)) {
	emit("ready", ready)
	for input := json.NewDecoder(os.Stdin); ; {
		var r request
		err := input.Decode(&r)
		if err == io.EOF {
			return
		}
		must(err)
		go answer(r)
	}
}

// perform runs one attempt of a task; the first attempt is 1.
func perform(ctx context.Context, id string, payload []byte, attempt int) error {
	emit("start", fields{"id": id, "crc": crc32.ChecksumIEEE(payload)})
	var orders struct {
		Failures int
		SleepMs  int `json:"sleep_ms"`
	}
	must(json.Unmarshal(payload, &orders))
	select {
	case <-time.After(time.Duration(orders.SleepMs) * time.Millisecond):
	case <-ctx.Done():
		// The library must not take this for a success.
		emit("end", fields{"id": id, "outcome": "stopped"})
		return nil
	}
	if attempt <= orders.Failures {
		emit("end", fields{"id": id, "outcome": "failed"})
		return errors.New("this attempt fails on purpose")
	}
	emit("end", fields{"id": id, "outcome": "ok"})
	return nil
}
