package ddq

import (
	"fmt"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// A Reason is ddq's name for an error. Test for one with [errors.Is].
type Reason string

func (r Reason) Error() string { return string(r) }

// The common reasons. docs/reference/api.md lists those of the server.
const (
	// ErrOutcomeUnknown means that the call may have taken effect. With any other reason except
	// ErrOptionIgnored, the call had no effect, unless it is a [Client.Cancel] with ErrTaskLeased.
	ErrOutcomeUnknown Reason = "OUTCOME_UNKNOWN"
	// ErrOptionIgnored means that the server enqueued the task without its Key, KeyLimit or
	// ExpireAfter. Such an error also matches ErrOutcomeUnknown.
	ErrOptionIgnored Reason = "OPTION_IGNORED"

	ErrNotConnected     Reason = "NOT_CONNECTED"
	ErrTransport        Reason = "TRANSPORT_ERROR"
	ErrInvalidArgument  Reason = "INVALID_ARGUMENT"
	ErrPayloadTooLarge  Reason = "PAYLOAD_TOO_LARGE"
	ErrUnauthenticated  Reason = "UNAUTHENTICATED"
	ErrPermissionDenied Reason = "PERMISSION_DENIED"
	ErrUnimplemented    Reason = "UNIMPLEMENTED"
	ErrTopicNotFound    Reason = "TOPIC_NOT_FOUND"
	ErrTopicFull        Reason = "TOPIC_FULL"
	ErrTaskNotFound     Reason = "TASK_NOT_FOUND"
	ErrTaskIDConflict   Reason = "TASK_ID_CONFLICT"
	ErrTaskLeased       Reason = "TASK_LEASED"
	ErrTaskFinished     Reason = "TASK_FINISHED"
	ErrWrongFunction    Reason = "WRONG_FUNCTION"
	ErrLeaseLost        Reason = "LEASE_LOST"
	ErrSnoozeLimit      Reason = "SNOOZE_LIMIT"
	ErrUpgradeRequired  Reason = "UPGRADE_REQUIRED"
)

// The reasons why [Client.Wait] has no result for a task that exists. The error's Metadata has the
// task's "state" and "last_error".
const (
	ErrTaskPending   Reason = "TASK_PENDING" // the wait ended before the task did
	ErrTaskDead      Reason = "TASK_DEAD"
	ErrTaskCancelled Reason = "TASK_CANCELLED" // or purged
	ErrResultMissing Reason = "RESULT_MISSING" // the task succeeded without a result
	ErrResultDropped Reason = "RESULT_DROPPED" // the result was not stored; also matches ErrResultMissing
)

// Error is the error of a call, after its retries. Get it with [errors.AsType]. Code is that of the
// last try, so test for [ErrOutcomeUnknown] first.
//
// An Error is no gRPC status, so a service that returns one does not pass ddq's code on to its callers.
type Error struct {
	Reason   Reason
	Code     codes.Code
	Message  string
	Metadata map[string]string

	cause      error // of the call's context
	definite   bool  // the attempt had no effect
	retryable  bool
	lacksToken bool // a worker's token source failed
	retryDelay time.Duration
}

func (e *Error) Error() string { return fmt.Sprintf("%s: %s", e.Reason, e.Message) }

// Is reports whether target is the error's [Reason].
func (e *Error) Is(target error) bool {
	return target == e.Reason || (target == ErrOutcomeUnknown && e.Reason == ErrOptionIgnored) ||
		(target == ErrResultMissing && e.Reason == ErrResultDropped)
}

// Unwrap returns the error of the call's context, if that ended the call. After Options.Timeout,
// it returns [context.DeadlineExceeded].
func (e *Error) Unwrap() error { return e.cause }

// hasSameContent reports whether an enqueue found an equal task under its id, which will not run.
func (e *Error) hasSameContent() bool { return e.Metadata["same_content"] == "true" }

// A lostLease is the cause that stops a handler. It does not wrap the error of the heartbeat,
// because a handler would take context.DeadlineExceeded for its own timeout.
type lostLease struct{ heartbeat error }

func (l lostLease) Error() string {
	return fmt.Sprintf("%s: could not extend the lease: %v", ErrLeaseLost, l.heartbeat)
}

func (l lostLease) Unwrap() error { return ErrLeaseLost }

func invalid(message string) *Error {
	return &Error{Reason: ErrInvalidArgument, Code: codes.InvalidArgument, Message: message, definite: true}
}

func outcomeUnknown(last *Error) *Error {
	message := "the call may or may not have taken effect; last error: " + last.Error()
	return &Error{Reason: ErrOutcomeUnknown, Code: last.Code, Message: message, Metadata: last.Metadata,
		cause: last.cause, lacksToken: last.lacksToken}
}

// fromStatus classifies the status of one attempt or batch item. It returns nil for OK.
func fromStatus(s *status.Status) *Error {
	if s.Code() == codes.OK {
		return nil
	}
	e := &Error{Reason: ErrTransport, Code: s.Code(), Message: s.Message()}
	switch e.Code {
	case codes.Unauthenticated:
		e.Reason, e.definite = ErrUnauthenticated, true
	case codes.PermissionDenied:
		e.Reason, e.definite = ErrPermissionDenied, true
	case codes.Unimplemented:
		e.Reason, e.definite = ErrUnimplemented, true
	case codes.Unavailable, codes.DeadlineExceeded, codes.Canceled, codes.Internal, codes.Unknown:
		e.retryable = true
	}
	for _, detail := range s.Details() {
		switch detail := detail.(type) {
		case *errdetails.RetryInfo:
			e.retryDelay = detail.RetryDelay.AsDuration()
		case *errdetails.ErrorInfo:
			if detail.Domain != "ddq.v1" {
				continue
			}
			e.Reason, e.Metadata = Reason(detail.Reason), detail.Metadata
			switch e.Reason {
			case "STORE_UNREACHABLE", "NOT_ENOUGH_REPLICAS", "ROLLBACK_DETECTED", "CLOCK_UNSAFE", "TOPIC_CHANGED":
				e.definite, e.retryable = true, true
			default:
				e.definite = !e.retryable && e.Code != codes.DataLoss
				e.retryable = e.retryable || e.Code == codes.ResourceExhausted
			}
		}
	}
	return e
}
