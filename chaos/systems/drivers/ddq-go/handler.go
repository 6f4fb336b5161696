package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"os"
	"time"

	"ddq"
)

// requestError has a field with a credential, as the errors of HTTP libraries do.
type requestError struct {
	Message, Authorization string
	Cause                  error
}

func (e *requestError) Unwrap() error { return e.Cause }

func (e *requestError) Error() string {
	if e.Cause == nil {
		return e.Message
	}
	return e.Message + ": " + e.Cause.Error()
}

// handle adds the orders of the conformance suite to those of perform.
func handle(ctx context.Context, job *ddq.Job) error {
	orders := struct {
		Mode, Error, Secret, Header string
		DelayMs                     int64 `json:"delay_ms"`
		Result                      *string
		Repeat                      int
	}{DelayMs: time.Hour.Milliseconds()}
	must(json.Unmarshal(job.Payload, &orders))
	if orders.Result != nil && job.Attempt == 1 {
		job.SetResult(bytes.Repeat([]byte(*orders.Result), cmp.Or(orders.Repeat, 1)))
	}
	if orders.Mode == "hang" || orders.Mode == "block" {
		ctx = context.WithoutCancel(ctx)
	}
	attempt := job.Attempt
	if orders.Mode == "crash" || orders.Error != "" {
		attempt = 0 // perform then reports a failure.
	}
	err := perform(ctx, job.ID, job.Payload, attempt)
	if orders.Mode == "crash" {
		os.Exit(70)
	}
	delay := time.Duration(orders.DelayMs) * time.Millisecond
	switch orders.Error {
	case "retry":
		return ddq.RetryAfter(delay, errors.New("later"))
	case "snooze":
		return ddq.Snooze(delay)
	case "dead":
		return ddq.DeadLetter(errors.New("hopeless"))
	case "header":
		return errors.New(job.Headers[orders.Header])
	case "panic":
		panic("this attempt panics on purpose")
	case "fields":
		cause := &requestError{"the peer hung up", orders.Secret, nil}
		return &requestError{"the request failed", orders.Secret, cause}
	}
	return err
}
