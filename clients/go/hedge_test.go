package ddq

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"ddq/ddqv1"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/test/bufconn"
)

// A timedAnswer has a letter for each item: new, kept, taken, cancelled or busy. T rejects the whole request.
type timedAnswer struct {
	second time.Duration
	items  string
}

type slowServer struct {
	ddqv1.UnimplementedDelayQueueServiceServer
	began   time.Time
	answers []timedAnswer
	count   atomic.Int32
}

func (s *slowServer) BatchEnqueue(ctx context.Context, _ *ddqv1.BatchEnqueueRequest) (*ddqv1.BatchEnqueueResponse, error) {
	answer, reply := s.answers[s.count.Add(1)-1], &ddqv1.BatchEnqueueResponse{}
	if !sleep(ctx, answer.second*time.Second-time.Since(s.began)) {
		return nil, ctx.Err()
	}
	for _, letter := range answer.items {
		item := &ddqv1.BatchEnqueueResult{Result: &ddqv1.EnqueueResult{Created: letter == 'n'}}
		switch letter {
		case 'T':
			return nil, rejection(codes.AlreadyExists, ErrTaskIDConflict).Err()
		case 't':
			item.Status = rejection(codes.AlreadyExists, ErrTaskIDConflict).Proto()
		case 'c':
			item.Status = cancelledID().Proto()
		case 'b':
			item.Status = rejection(codes.ResourceExhausted, ErrTopicFull).Proto()
		}
		reply.Results = append(reply.Results, item)
	}
	return reply, nil
}

func TestTheAnswersOfAllCopiesAreCombined(t *testing.T) {
	hung := timedAnswer{second: 99}
	for want, answers := range map[string][]timedAnswer{
		"[true true] 8s": {{8, "nk"}, {7, "kn"}},
		"[TASK_ID_CONFLICT TASK_ID_CONFLICT] 14s": {{14, "T"}, {7, "T"}},
		"[true TASK_ID_CONFLICT] 8s":              {{7, "T"}, {8, "nt"}},
		"[OUTCOME_UNKNOWN OUTCOME_UNKNOWN] 15s":   {{7, "T"}, hung},
		"[true true] 14s":                         {{14, "nn"}, hung},
		"[true true] 7s":                          {hung, {7, "nn"}},
		"[true true] 9s":                          {hung, {7, "bb"}, {9, "nn"}},
		"[false OUTCOME_UNKNOWN] 13s":             {hung, {7, "kt"}},
		"[true OUTCOME_UNKNOWN] 14s":              {hung, {7, "nb"}, {14, "t"}},
		"[false false] 13s":                       {hung, {7, "cc"}},
		"[true false] 8s":                         {{7, "nk"}, {8, "cc"}},
		"[TASK_ID_CONFLICT TASK_ID_CONFLICT] 8s":  {{8, "cc"}, {7, "cc"}},
	} {
		synctest.Test(t, func(t *testing.T) {
			listener, server, began := bufconn.Listen(1<<20), grpc.NewServer(), time.Now()
			ddqv1.RegisterDelayQueueServiceServer(server, &slowServer{began: began, answers: answers})
			go server.Serve(listener)
			defer server.Stop()
			client := must(Connect(Options{Address: "passthrough:unused", Timeout: 15 * time.Second, Logger: slog.New(slog.DiscardHandler)}))
			defer client.Close()
			conn := must(grpc.NewClient("passthrough:memory", grpc.WithStatsHandler(replyWatcher{}),
				grpc.WithTransportCredentials(insecure.NewCredentials()),
				grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) { return listener.Dial() })))
			defer conn.Close()
			client.stub = ddqv1.NewDelayQueueServiceClient(newClassifier(conn, client.shared))

			results, _ := client.EnqueueBatch(t.Context(), "jobs", []Task{{}, {}})
			got := make([]any, len(results))
			for i, result := range results {
				if got[i] = result.Created; result.Err != nil {
					got[i] = result.Err.(*Error).Reason
				}
			}
			equal(t, fmt.Sprint(answers), fmt.Sprint(got, time.Since(began)), want)
		})
	}
}
