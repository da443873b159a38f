package integration

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

// repairScript says how jobs continue: "a b > c" is a batch with the callback c, and "a" a successor. Other jobs are acked.
// The beginning of a job's name gives it a behavior:
//
//	bug       dies until repair.fix is called
//	slow      snoozes until repair.release is called
//	join      dies unless all its parts are acked
//	strict    is a callback that does not allow failed parts
//	retry     snoozes unless all its parts are acked
//	busy      takes ten seconds before it reads its parts
//	far       is stored in the topic "far"
type repairScript map[string]string

// repair runs one flow, which begins with the job "start".
type repair struct {
	*chunkSite
	script  repairScript
	queue   *client.Queue
	workers *client.Client
	job     client.Job
	key     []byte // of the parts and callbacks

	mu              sync.Mutex
	fixed, released bool
	ran             []string // callbacks with the states of their parts; slow jobs only when they end
}

func startRepair(s *chunkSite, script repairScript, options ...client.QueueOption) *repair {
	r := &repair{chunkSite: s, script: script, workers: s.Client(), key: []byte("k")}
	r.queue = r.work("t", options...)
	r.job = s.send(client.Message{Partition: client.Partition(0), Value: []byte("start")}).Job()
	testenv.Sleep(time.Second)
	return r
}

func (r *repair) work(topic string, options ...client.QueueOption) *client.Queue {
	q, err := r.workers.Queue(topic, "q", options...)
	require.NoError(r, err)
	_, err = q.Ensure(r.Context())
	require.NoError(r, err)
	startWorkers(r.T, q, 4, r.handle)
	q, err = r.cl.Queue(topic, "q")
	require.NoError(r, err)
	return q
}

func (r *repair) handle(ctx context.Context, d *client.Delivery) error {
	name := string(d.Value)
	is := func(kind string) bool { return strings.HasPrefix(name, kind) }
	if is("busy") {
		time.Sleep(10 * time.Second)
	}
	seen, complete := name, true
	if _, isCallback := d.Headers.Get("x-parts"); isCallback {
		for part, err := range d.Parts(ctx) {
			if err != nil {
				return err
			}
			seen += " " + part.State.String()
			complete = complete && part.State == protocol.StateAcked
		}
	}
	r.mu.Lock()
	waits, fails := is("slow") && !r.released, is("bug") && !r.fixed
	if !waits && name != "" {
		r.ran = append(r.ran, seen)
	}
	r.mu.Unlock()
	switch {
	case waits, is("retry") && !complete:
		return client.Snooze(2*time.Second, nil)
	case fails, is("join") && !complete:
		return d.Dead(ctx, name)
	}
	return r.continueAfter(ctx, d)
}

func (r *repair) continueAfter(ctx context.Context, d *client.Delivery) error {
	next, callback, isBatch := strings.Cut(r.script[string(d.Value)], " > ")
	var steps []client.Message
	for name := range strings.FieldsSeq(next) {
		steps = append(steps, client.Message{Key: r.key, Value: []byte(name)})
	}
	switch {
	case isBatch:
		m := client.Message{Key: r.key, Value: []byte(callback)}
		if !strings.HasPrefix(callback, "strict") {
			m = m.AllowingFailedParts()
		}
		return d.Batch(ctx, steps, m)
	case next == "":
		return nil
	case strings.HasPrefix(next, "far"):
		steps[0].Topic = "far"
	}
	return d.Then(ctx, steps...)
}

// fix also forgets what has run.
func (r *repair) fix() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.fixed, r.ran = true, nil
}

func (r *repair) release() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.released = true
}

// expect lets the flow run, and checks its state and the jobs that have run since the last call.
func (r *repair) expect(state protocol.MessageState, ran ...string) {
	r.Helper()
	testenv.Sleep(12 * time.Second)
	status, err := r.queue.Status(r.Context(), r.job.Follow())
	require.NoError(r, err)
	r.mu.Lock()
	defer r.mu.Unlock()
	require.ElementsMatch(r, ran, r.ran)
	require.Equal(r, state.String(), status.State.String())
	r.ran = nil
}

func (r *repair) redrive(o client.RedriveOptions) client.RedriveStats {
	r.Helper()
	stats, err := r.cl.Redrive(r.Context(), "t.dlq", o)
	require.NoError(r, err)
	return stats
}

func lettersOf(name string) client.RedriveOptions {
	return client.RedriveOptions{Filter: func(letter *client.Record) bool { return string(letter.Value) == name }}
}

// republish stores a copy of every letter, the newest first, and leaves the letters. It stands for an older client, and for
// a redrive that is interrupted or races with a cancellation.
func (r *repair) republish() {
	var copies []client.Message
	for letter, err := range r.cl.Read(r.Context(), "t.dlq", client.From(protocol.At(0)), client.Until(protocol.End)) {
		require.NoError(r, err)
		record := letter.Record.Clone()
		m := client.Message{Key: record.Key, Value: record.Value}
		_, own := jobwire.SplitDeadLetterHeaders(record.Headers)
		for name, value, rest, ok := own.Next(); ok; name, value, rest, ok = rest.Next() {
			m.Headers = append(m.Headers, client.Header{Name: string(name), Value: value})
		}
		m.Headers = append(m.Headers, client.Header{Name: client.HeaderRedriven, Value: []byte("1")})
		copies = append(copies, m)
	}
	for _, m := range slices.Backward(copies) {
		r.send(m)
		testenv.Sleep(100 * time.Millisecond)
	}
}

func (r *repair) cancel() {
	r.Helper()
	before := time.Now()
	status, err := r.queue.Cancel(r.Context(), r.job)
	require.NoError(r, err)
	require.False(r, status.EndedAt.Before(before))
	require.Equal(r, "cancelled", status.State.String())
}

// withRecoveries runs a test once for each way in which a partition can get its state.
func withRecoveries(t *testing.T, test func(s *chunkSite, interrupt func())) {
	for name, interrupt := range map[string]func(*chunkSite){
		"live":    func(*chunkSite) {},
		"rebuild": func(s *chunkSite) { require.NoError(s, s.part().Inspect().Rebuild()) },
		"checkpoint": func(s *chunkSite) {
			s.save()
			s.restart()
		},
		"failover": func(s *chunkSite) { s.Transfer("t", 0, s.Others(s.leader())[0]) },
	} {
		nodes := 1
		if name == "failover" {
			nodes = 3
		}
		t.Run(name, func(t *testing.T) {
			if nodes > 1 {
				soak.FurtherLayout(t)
			}
			onChunkSite(t, nodes, "", func(s *chunkSite) { test(s, func() { interrupt(s) }) })
		})
	}
}

var nestedRepair = repairScript{
	"start": "good inner chain > join",
	"inner": "bug bug > join-inner",
	"chain": "bug-chain", "bug-chain": "slow > join-new",
}

func TestRedrivenStepsCompleteTheirFlowInAnyOrder(t *testing.T) {
	withRecoveries(t, func(s *chunkSite, interrupt func()) {
		r := startRepair(s, nestedRepair)
		audit, err := s.cl.Queue("t", "audit")
		require.NoError(s, err)
		startWorkers(s.T, audit, 1, func(_ context.Context, d *client.Delivery) error {
			if _, redriven := d.Headers.Get(client.HeaderRedriven); redriven {
				s.Errorf("another queue got %s", d.Value)
			}
			return nil
		})
		testenv.Sleep(time.Second)
		interrupt()
		r.fix()
		r.republish()
		r.expect(protocol.StateWaiting, "bug", "bug", "bug-chain", "join-inner acked acked")
		interrupt()
		require.EqualValues(s, 5, r.redrive(client.RedriveOptions{}).Redriven, "duplicates")
		r.release()
		r.expect(protocol.StateAcked, "slow", "join-new acked", "join acked acked acked")
		interrupt()
		r.expect(protocol.StateAcked)
	})
}

func TestRedrivenStepsReturnWithEveryOption(t *testing.T) {
	for i, o := range []client.RedriveOptions{{}, {OnlyFailed: true}, {Into: "t"}, {Rate: 0.1}} {
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			onChunkSite(t, 1, "", func(s *chunkSite) {
				r := startRepair(s, repairScript{"start": "bug > join", "bug": "next"}, client.Ordered())
				r.redrive(lettersOf("bug")) // it dies again, so its letter follows that of the callback
				r.expect(protocol.StateDead, "start", "bug", "join dead", "bug")
				r.fix()
				require.EqualValues(s, 2, r.redrive(o).Redriven)
				status, err := r.queue.Wait(s.Context(), r.job)
				require.NoError(s, err)
				require.Equal(s, protocol.StateAcked, status.State)
				r.expect(protocol.StateAcked, "bug", "next", "join acked")
			})
		})
	}
}

func TestRedrivenStepsStayInThePartitionOfTheirBatch(t *testing.T) {
	for _, option := range []client.QueueOption{client.Ordered(), client.Latest()} {
		onChunkSite(t, 1, "", func(s *chunkSite) {
			require.NoError(s, s.cl.DeleteTopic(s.Context(), "t"))
			_, err := s.cl.EnsureTopic(s.Context(), "t", client.TopicPartitions(4), client.TopicKeyHash(protocol.KeyHashXXH64))
			require.NoError(s, err)
			require.NotZero(s, protocol.PartitionOf([]byte("k"), 4))
			r := startRepair(s, nestedRepair, option)
			r.fix()
			r.release()
			r.redrive(client.RedriveOptions{Into: "t"})
			r.expect(protocol.StateAcked, "bug", "bug", "bug-chain", "slow", "join-inner acked acked", "join-new acked", "join acked acked acked")
		})
	}
}

func TestRedrivenStepsHoldBackEveryCallback(t *testing.T) {
	for name, batch := range map[string]string{"open": "bug slow-part > retry", "retrying": "bug > retry"} {
		t.Run(name, func(t *testing.T) {
			onChunkSite(t, 1, "", func(s *chunkSite) {
				r := startRepair(s, repairScript{"start": batch, "bug": "slow"})
				r.fix()
				r.redrive(client.RedriveOptions{})
				ended := "retry acked"
				if name == "open" {
					_, err := r.queue.Cancel(s.Context(), client.JobAt(0, 2))
					require.NoError(s, err)
					ended += " cancelled"
				}
				r.expect(protocol.StateWaiting, "bug")
				s.restart()
				r.release()
				s.Await("the callback", func() bool {
					r.mu.Lock()
					defer r.mu.Unlock()
					return slices.Contains(r.ran, ended)
				})
			})
		})
	}
}

func TestRedrivenStepsLeaveARunningCallbackAlone(t *testing.T) {
	onChunkSite(t, 1, "", func(s *chunkSite) {
		r := startRepair(s, repairScript{"start": "bug > busy", "bug": "slow"})
		r.fix()
		r.redrive(client.RedriveOptions{})
		s.save()
		require.NoError(s, s.part().Inspect().Rebuild())
		r.expect(protocol.StateAcked, "bug", "busy dead")
		r.release()
		r.expect(protocol.StateAcked, "slow")
	})
}

func TestRedrivenStepsNeedNotIncludeEveryPart(t *testing.T) {
	onChunkSite(t, 1, "", func(s *chunkSite) {
		r := startRepair(s, repairScript{"start": "bug > bug-callback"})
		r.fix()
		require.NoError(s, r.workers.Close())
		testenv.Sleep(time.Minute) // no timer is left
		r.redrive(lettersOf("bug-callback"))
		r.expect(protocol.StateReady)
		r.workers = s.Client()
		r.work("t")
		r.expect(protocol.StateAcked, "bug-callback dead")
	})
}

func TestRedrivenStepsOfCancelledFlowsNeverRun(t *testing.T) {
	for name, script := range map[string]repairScript{
		"chain":           {"start": "bug"},
		"open batch":      {"start": "inner slow > join", "inner": "bug > join-inner"},
		"dead callback":   {"start": "bug > join"},
		"live callback":   {"start": "bug > slow"},
		"earlier batch":   {"start": "bug > lenient", "lenient": "slow"},
		"in other topics": {"start": "bug > busy", "busy": "far", "far": "slow"},
	} {
		t.Run(name, func(t *testing.T) {
			onChunkSite(t, 1, "", func(s *chunkSite) {
				r := startRepair(s, script)
				r.work("far")
				testenv.Sleep(11 * time.Second)
				r.cancel()
				s.restart()
				r.fix()
				stats := r.redrive(client.RedriveOptions{})
				require.Zero(s, stats.Redriven)
				require.Positive(s, stats.Cancelled)
				r.republish()
				r.expect(protocol.StateCancelled)
			})
		})
	}
}

func TestRedrivenStepsAreCancelledWithTheirFlow(t *testing.T) {
	withRecoveries(t, func(s *chunkSite, interrupt func()) {
		r := startRepair(s, nestedRepair)
		r.fix()
		r.redrive(lettersOf("bug-chain"))
		r.redrive(lettersOf("join"))
		r.expect(protocol.StateWaiting, "bug-chain")
		interrupt()
		r.cancel()
		interrupt()
		r.release()
		r.republish()
		r.expect(protocol.StateCancelled)
	})
}

func TestRedrivenStepsCanBeCancelledBeforeTheyHaveLetters(t *testing.T) {
	onChunkSite(t, 1, "", func(s *chunkSite) {
		release := sync.OnceFunc(s.part().Inspect().HoldDeadLetters())
		defer release()
		r := startRepair(s, repairScript{"start": "bug"})
		r.cancel()
		release()
		r.expect(protocol.StateCancelled, "start", "bug")
		r.republish()
		r.expect(protocol.StateCancelled)
	})
}

func TestRedrivenStepsAreCancelledBehindAnOpenTransaction(t *testing.T) {
	onChunkSite(t, 1, "", func(s *chunkSite) {
		r := startRepair(s, repairScript{"start": "bug slow > join"})
		producer, err := s.cl.NewTransactionalProducer(s.Context(), "id")
		require.NoError(s, err)
		open, err := producer.Begin(s.Context())
		require.NoError(s, err)
		_, err = open.Send(s.Context(), client.Message{Topic: "t"})
		require.NoError(s, err)
		r.fix()
		r.republish()
		r.cancel()
		testenv.Sleep(time.Millisecond / 2) // between two checks of the batch
		require.NoError(s, open.Commit(s.Context()))
		r.expect(protocol.StateCancelled)
		require.NoError(s, producer.Close(s.Context()))
	})
}

func TestRedrivenStepsStayCancelledBeyondRetention(t *testing.T) {
	onChunkSite(t, 1, "", func(s *chunkSite) {
		r := startRepair(s, repairScript{"start": "bug"})
		r.cancel()
		s.trim()
		cancelled := func() uint64 {
			require.NoError(s, s.part().Maintain(s.Context()))
			s.restart()
			return r.redrive(client.RedriveOptions{DryRun: true}).Cancelled
		}
		require.EqualValues(s, 1, cancelled())
		s.Advance(31 * 24 * time.Hour)
		require.EqualValues(s, 1, cancelled())
	})
}
