package ddq

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"ddq/ddqv1"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
)

var created = &ddqv1.EnqueueResult{Created: true}

func TestRetriesKeepTheRequestAndTheErrorCoversAllAttempts(t *testing.T) {
	lost, conflict := status.New(codes.Unavailable, "reset"), rejection(codes.AlreadyExists, ErrTaskIDConflict)
	for name, c := range map[string]struct {
		attempts []*status.Status
		want     error
	}{
		"lost, then accepted":     {[]*status.Status{lost, nil}, nil},
		"rejected":                {[]*status.Status{conflict}, ErrTaskIDConflict},
		"full, then rejected":     {[]*status.Status{rejection(codes.ResourceExhausted, ErrTopicFull), conflict}, ErrTaskIDConflict},
		"no store, then rejected": {[]*status.Status{rejection(codes.Unavailable, "STORE_UNREACHABLE"), conflict}, ErrTaskIDConflict},
		"lost, then rejected":     {[]*status.Status{lost, conflict}, ErrOutcomeUnknown},
		"unconfirmed, rejected":   {[]*status.Status{rejection(codes.Unavailable, "WRITE_OUTCOME_UNKNOWN"), conflict}, ErrOutcomeUnknown},
		"lost, then invalid":      {[]*status.Status{lost, rejection(codes.InvalidArgument, ErrInvalidArgument)}, ErrInvalidArgument},
		"malformed store":         {[]*status.Status{rejection(codes.DataLoss, "STORE_MALFORMED")}, ErrOutcomeUnknown},
	} {
		t.Run(name, func(t *testing.T) {
			client, server := serve(t, Options{}, func(_ context.Context, _ any, number int) (any, error) {
				return &ddqv1.EnqueueResponse{Result: created}, c.attempts[number-1].Err()
			})
			result, err := client.Enqueue(t.Context(), "jobs", Task{OnConflict: ddqv1.OnConflict_ON_CONFLICT_DEBOUNCE})
			if !errors.Is(err, c.want) || (c.want == ErrOutcomeUnknown && errors.Is(err, ErrTaskIDConflict)) {
				t.Errorf("got %v, want %v", err, c.want)
			}
			requests := sent[*ddqv1.EnqueueRequest](server, "Enqueue")
			equal(t, "attempts", len(requests), len(c.attempts))
			equal(t, "unchanged", proto.Equal(requests[0], requests[len(requests)-1]), true)
			equal(t, "has ids", result.ID != "" && result.ID == requests[0].Task.Id && requests[0].RequestId != "", true)
		})
	}
}

func TestARequestThatWasNeverSentIsNotUnknown(t *testing.T) {
	client, server := serve(t, Options{}, func(context.Context, any, int) (any, error) { return nil, errors.New("unexpected") })
	for want, task := range map[Reason]Task{
		ErrInvalidArgument: {ID: "\xff"},
		ErrPayloadTooLarge: {Payload: make([]byte, 5<<20)},
	} {
		if _, err := client.Enqueue(t.Context(), "jobs", task); !errors.Is(err, want) {
			t.Errorf("got %v, want %v", err, want)
		}
	}
	_, err := client.Enqueue(t.Context(), "jobs", Task{Delay: time.Second, DueTime: time.Now()})
	equal(t, "two schedules", errors.Is(err, ErrInvalidArgument), true)
	equal(t, "requests", len(sent[*ddqv1.EnqueueRequest](server, "Enqueue")), 0)

	offline := must(Connect(Options{Address: "unix:" + filepath.Join(t.TempDir(), "none"), Timeout: 40 * time.Millisecond}))
	defer offline.Close()
	equal(t, "not connected", errors.Is(offline.Cancel(t.Context(), "jobs", "a"), ErrNotConnected), true)
}

func TestABatchIsSplitAndResendsOnlyRetryableItems(t *testing.T) {
	client, server := serve(t, Options{}, func(_ context.Context, request any, number int) (any, error) {
		reply := &ddqv1.BatchEnqueueResponse{}
		for _, item := range request.(*ddqv1.BatchEnqueueRequest).Items {
			result := &ddqv1.BatchEnqueueResult{Result: created}
			if item.Task.Id == "1" && number == 1 {
				result = &ddqv1.BatchEnqueueResult{Status: rejection(codes.ResourceExhausted, "OVERLOADED").Proto()}
			} else if item.Task.Id == "2" {
				result = &ddqv1.BatchEnqueueResult{Status: rejection(codes.AlreadyExists, ErrTaskIDConflict).Proto()}
			}
			reply.Results = append(reply.Results, result)
		}
		return reply, nil
	})
	tasks := make([]Task, 1004)
	for i := range tasks {
		tasks[i].ID = fmt.Sprint(i)
		if i >= 1000 {
			tasks[i].Payload = make([]byte, 1_000_000)
		}
	}
	tasks[3].Key = "unknown to this server"
	results, err := client.EnqueueBatch(t.Context(), "jobs", tasks)
	equal(t, "first error", errors.Is(err, ErrTaskIDConflict), true)
	for i, result := range results {
		if want := map[int]error{2: ErrTaskIDConflict, 3: ErrOptionIgnored}[i]; !errors.Is(result.Err, want) || result.ID != tasks[i].ID || result.Created == (i == 2) {
			t.Errorf("task %d: got %+v, want %v", i, result, want)
		}
	}
	var sizes []int
	for _, request := range sent[*ddqv1.BatchEnqueueRequest](server, "BatchEnqueue") {
		sizes = append(sizes, len(request.Items))
	}
	equal(t, "sizes", fmt.Sprint(sizes), "[1000 1 3 1]")
}

func TestCancelByKeyContinuesUnderOneRequestID(t *testing.T) {
	client, server := serve(t, Options{}, func(_ context.Context, _ any, number int) (any, error) {
		if number == 4 {
			return nil, rejection(codes.NotFound, ErrTopicNotFound).Err()
		}
		return &ddqv1.CancelByKeyResponse{Cancelled: uint64(10 * number), Running: 1, Done: number == 2}, nil
	})
	cancelled, running, err := client.CancelByKey(t.Context(), "jobs", "order-7", RevokeLease)
	equal(t, "result", fmt.Sprint(cancelled, running, err), "20 1 <nil>")
	requests := sent[*ddqv1.CancelByKeyRequest](server, "CancelByKey")
	equal(t, "unchanged", proto.Equal(requests[0], requests[1]) && requests[0].RevokeLease, true)
	_, _, err = client.CancelByKey(t.Context(), "jobs", "order-8")
	equal(t, "a failure after a step is unknown", errors.Is(err, ErrOutcomeUnknown), true)
}

func TestRescheduleAndGet(t *testing.T) {
	client, server := serve(t, Options{}, func(_ context.Context, request any, _ int) (any, error) {
		if get, ok := request.(*ddqv1.GetTaskRequest); ok {
			return &ddqv1.GetTaskResponse{Task: &ddqv1.Task{Id: get.Id + " " + get.View.String()}}, nil
		}
		return &ddqv1.RescheduleResponse{}, nil
	})
	equal(t, "delay", client.Reschedule(t.Context(), "jobs", "a", time.Hour), nil)
	equal(t, "time", client.RescheduleAt(t.Context(), "jobs", "a", time.Unix(7, 0)), nil)
	requests := sent[*ddqv1.RescheduleRequest](server, "Reschedule")
	equal(t, "delay", requests[0].GetDelay().AsDuration(), time.Hour)
	equal(t, "time", requests[1].GetDueTime().GetSeconds(), 7)
	equal(t, "new request id", requests[0].RequestId != requests[1].RequestId, true)
	equal(t, "task", must(client.Get(t.Context(), "jobs", "a")).Id, "a TASK_VIEW_FULL")
}

func TestATokenThatIsRotatedDuringACallIsReread(t *testing.T) {
	file := filepath.Join(t.TempDir(), "token")
	os.WriteFile(file, []byte("\ufeffold\r\n"), 0o600)
	client, _ := serve(t, Options{TokenFile: file}, func(ctx context.Context, _ any, _ int) (any, error) {
		if metadata.ValueFromIncomingContext(ctx, "authorization")[0] == "Bearer new" {
			return &ddqv1.CancelResponse{}, nil
		}
		os.WriteFile(file, []byte("new"), 0o600)
		return nil, rejection(codes.Unauthenticated, ErrUnauthenticated).Err()
	})
	equal(t, "rotated", client.Cancel(t.Context(), "jobs", "a"), nil)
	os.WriteFile(file, nil, 0o600)
	equal(t, "empty file", client.Cancel(t.Context(), "jobs", "a"), nil)
}

func TestBadOptionsAreExplained(t *testing.T) {
	utf16, text := filepath.Join(t.TempDir(), "utf16"), filepath.Join(t.TempDir(), "text")
	os.WriteFile(utf16, []byte("\xff\xfea\x00"), 0o600)
	os.WriteFile(text, []byte("two words"), 0o600)
	latin1, large := filepath.Join(t.TempDir(), "latin1"), filepath.Join(t.TempDir(), "large")
	os.WriteFile(latin1, []byte("Zo\xeb"), 0o600)
	os.WriteFile(large, []byte(strings.Repeat("a", 64<<10+1)), 0o600)
	for want, options := range map[string]Options{
		"latin1 is not UTF-8":         {TLSCA: latin1},
		"large is larger than 64 KiB": {TokenFile: large},
		"positive duration":           {Timeout: -1},
		"unencrypted":                 {Address: "unix:" + text, Token: "secret"},
		"set only one":                {Token: "secret", TokenFile: text},
		"has no token":                {TokenFile: text},
		"save it as UTF-8":            {TokenFile: utf16},
		"no such file":                {TLSCert: text + "x"},
		"give a PEM file":             {TLSCA: text},
		"without TLSCert":             {TLSKey: text},
	} {
		if _, err := Connect(options); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
	must(Connect(Options{Address: "unix:" + text, Token: "secret", PlainToken: true})).Close()
}

func TestTimeoutLimitsAWholeCall(t *testing.T) {
	deadlines := make(chan time.Time, 10)
	client := must(Connect(Options{}))
	defer client.Close()
	client.stub = ddqv1.NewDelayQueueServiceClient(deadlineRecorder{deadlines: deadlines})
	must(client.EnqueueBatch(t.Context(), "jobs", make([]Task, 2*batchMaxItems)))
	equal(t, "deadlines of a batch", <-deadlines, <-deadlines)
	client.CancelByKey(t.Context(), "jobs", "order-7")
	equal(t, "deadlines of CancelByKey", <-deadlines, <-deadlines)
}

// A deadlineRecorder answers without a network, which would blur the deadlines.
type deadlineRecorder struct {
	grpc.ClientConnInterface
	deadlines chan time.Time
}

func (r deadlineRecorder) Invoke(ctx context.Context, _ string, _, reply any, _ ...grpc.CallOption) error {
	deadline, _ := ctx.Deadline()
	r.deadlines <- deadline
	switch reply := reply.(type) {
	case *ddqv1.BatchEnqueueResponse:
		reply.Results = slices.Repeat([]*ddqv1.BatchEnqueueResult{{Result: created}}, batchMaxItems)
	case *ddqv1.CancelByKeyResponse:
		reply.Done = len(r.deadlines) == 2
	}
	return nil
}

func TestAnErrorWrapsThatOfTheContext(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	client, _ := serve(t, Options{}, func(context.Context, any, int) (any, error) {
		time.AfterFunc(20*time.Millisecond, cancel)
		return nil, must(rejection(codes.ResourceExhausted, ErrTopicFull).WithDetails(&errdetails.RetryInfo{RetryDelay: durationpb.New(time.Hour)})).Err()
	})
	_, err := client.Enqueue(ctx, "jobs", Task{})
	equal(t, "cancelled", errors.Is(err, context.Canceled), true)

	offline := must(Connect(Options{Address: "unix:" + filepath.Join(t.TempDir(), "none"), Timeout: 40 * time.Millisecond}))
	defer offline.Close()
	results, err := offline.EnqueueBatch(t.Context(), "jobs", make([]Task, batchMaxItems+1))
	for _, err := range []error{err, results[batchMaxItems].Err} {
		equal(t, "timed out without an effect", errors.Is(err, context.DeadlineExceeded) && errors.Is(err, ErrNotConnected), true)
	}
	equal(t, "the error is in the JSON", strings.Contains(string(must(json.Marshal(results[0]))), `"Reason":"NOT_CONNECTED"`), true)
}

func TestAClosedClientFailsWithoutRetries(t *testing.T) {
	client, _ := serve(t, Options{Timeout: patience}, nil)
	client.Close()
	for _, err := range []error{client.Cancel(t.Context(), "jobs", "a"), client.Work(t.Context(), "jobs", succeed, WorkerOptions{})} {
		if !errors.Is(err, ErrNotConnected) || errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "closed") {
			t.Errorf("got %v", err)
		}
	}
}

func TestRequestsWaitForTheirTurnAndSmallOnesPassLargeOnes(t *testing.T) {
	var waiting atomic.Int32
	gate := make(chan bool)
	client, _ := serve(t, Options{}, func(context.Context, any, int) (any, error) {
		return &ddqv1.EnqueueResponse{Result: created}, nil
	}, grpc.ChainUnaryInterceptor(func(ctx context.Context, request any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
		if request.(*ddqv1.EnqueueRequest).Topic == "slow" {
			waiting.Add(1)
			<-gate
		}
		return next(ctx, request)
	}))
	var calls sync.WaitGroup
	defer calls.Wait()
	defer close(gate)
	for _, c := range []struct{ size, limit int }{{2 * largeBytes, largeInFlight}, {1, smallInFlight}} {
		task := Task{Payload: make([]byte, c.size)}
		waiting.Store(0)
		for range c.limit + 1 {
			calls.Go(func() { must(client.Enqueue(t.Context(), "slow", task)) })
		}
		eventually(t, "the limit", func() bool { return int(waiting.Load()) >= c.limit })
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		_, err := client.Enqueue(ctx, "jobs", task)
		cancel()
		equal(t, "not sent", errors.Is(err, ErrNotConnected), true)
	}
}
