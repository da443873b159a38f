package crash

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

// TestEveryJobIsDoneOnceByAnyNumberOfWorkers is the accounting of undisturbed load: 1,000 jobs behind
// 100 for warming up, on fresh data in each of the trials.
func TestEveryJobIsDoneOnceByAnyNumberOfWorkers(t *testing.T) {
	t.Parallel()
	const warm, jobs, trials = 100, 1000, 3
	for _, workers := range []int{1, 2, 4, 8} {
		for trial := 0; trial < trials; trial += soak.Step(trials) {
			t.Run(fmt.Sprintf("%d workers, trial %d", workers, trial), func(t *testing.T) {
				n := startNode(t, "")
				var j journal
				n.employ(&j, workers, nil)
				n.publish(0, warm)
				n.settles(protocol.QueueCounts{Accepted: warm, Acked: warm})
				n.publish(warm, jobs)
				n.settles(protocol.QueueCounts{Accepted: warm + jobs, Acked: warm + jobs})
				got := j.attempts()
				require.Len(t, got, warm+jobs)
				for id, attempts := range got {
					require.Equal(t, []int{1}, attempts, "job %s", id)
				}
				require.Len(t, n.stream(topic), warm+jobs)
				_, err := n.tryAccount(topic+".dlq", "dead-letters")
				require.ErrorIs(t, err, protocol.UnknownTopic, "nothing died")
			})
		}
	}
}

// crew are workers that go on until the test ends or they are told.
type crew struct {
	stop context.CancelFunc
	done chan struct{}
}

// employ starts workers in this process, each with a connection of its own. gate, if not nil, is
// asked before a job is done.
func (n *node) employ(j *journal, workers int, gate func(context.Context), o ...client.QueueOption) *crew {
	n.t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	k := &crew{stop: cancel, done: make(chan struct{})}
	ended := make(chan error, workers)
	for range workers {
		q, err := n.open().Queue(topic, group, append([]client.QueueOption{client.Prefetch(8)}, o...)...)
		require.NoError(n.t, err)
		go func() {
			ended <- q.Work(ctx, 1, func(ctx context.Context, d *client.Delivery) error {
				j.add(d)
				if gate != nil {
					gate(ctx)
				}
				return nil
			})
		}()
	}
	go func() {
		defer close(k.done)
		for range workers {
			if err := <-ended; err != nil && ctx.Err() == nil {
				n.t.Errorf("work ends: %v", err)
			}
		}
	}()
	n.t.Cleanup(func() {
		cancel()
		<-k.done
	})
	return k
}

// TestRestartRepeatsExactlyWhatWasDeliveredAndNotAcked ends a broker with jobs pending and leased, in
// order and by force. Its consumer ends, too.
func TestRestartRepeatsExactlyWhatWasDeliveredAndNotAcked(t *testing.T) {
	t.Parallel()
	const messages, held, acked = 300, 50, 20
	for _, s := range []syscall.Signal{syscall.SIGTERM, syscall.SIGKILL} {
		t.Run(s.String(), func(t *testing.T) {
			t.Parallel()
			var n *node
			var j *journal
			visibility := time.Second
			for ; ; visibility *= 2 { // no lease is to end before the broker does: the machine says how long the acks take
				n, j = startNode(t, ""), &journal{}
				n.publish(0, messages)
				full := make(chan struct{})
				count, start := 0, time.Now()
				k := n.consume(j, func(ctx context.Context, d *client.Delivery) error {
					if count++; count == held+acked { // acks free places: as many come again
						close(full)
					}
					if count <= acked {
						return d.Ack(ctx)
					}
					return nil
				}, client.Prefetch(held), client.Visibility(visibility), client.RetryBackoff(0, 0))
				<-full
				counts := n.account(topic, group)
				n.Signal(t, s)
				took := time.Since(start)
				n.Wait(t)
				k.end()
				if took < visibility/4 || visibility > slowest { // the rest is for the signal to arrive, and for the workers of the next life
					require.Equal(t, protocol.QueueCounts{Accepted: messages, Ready: messages - held - acked, Leased: held, Acked: acked}, counts)
					break
				}
			}
			n.live("")
			n.employ(j, 4, nil, client.Visibility(visibility), client.RetryBackoff(0, 0))
			n.settles(protocol.QueueCounts{Accepted: messages, Acked: messages})
			require.Len(t, j.attempts(), messages)
			for i := range messages {
				want := []int{1}
				if i >= acked && i < acked+held {
					want = []int{1, 2}
				}
				require.Equal(t, want, j.attempts()[fmt.Sprint(i)], "message %d", i)
			}
		})
	}
}

// TestWorkersThatOutliveTheBrokerKeepWhatTheyHold ends a broker under workers that hold a job each:
// they come back and ack under their leases.
func TestWorkersThatOutliveTheBrokerKeepWhatTheyHold(t *testing.T) {
	t.Parallel()
	const messages, workers = 200, 4
	for _, s := range []syscall.Signal{syscall.SIGTERM, syscall.SIGKILL} {
		t.Run(s.String(), func(t *testing.T) {
			t.Parallel()
			n := startNode(t, "")
			n.publish(0, messages)
			var j journal
			var begun atomic.Int64
			stopped, goOn := make(chan struct{}), make(chan struct{})
			n.employ(&j, workers, func(ctx context.Context) {
				if k := begun.Add(1); k > messages/2 && k <= messages/2+workers {
					if k == messages/2+workers {
						close(stopped)
					}
					<-goOn
				}
			}, client.Visibility(4*time.Second), client.RetryBackoff(0, 0)) // a lease whose messages never left lasts so long
			<-stopped
			n.Signal(t, s)
			n.Wait(t)
			n.live("")
			close(goOn)
			n.settles(protocol.QueueCounts{Accepted: messages, Acked: messages})
			repeated := 0
			require.Len(t, j.attempts(), messages)
			for id, attempts := range j.attempts() {
				for i, a := range attempts[1:] {
					require.Greater(t, a, attempts[i], "job %s: %v", id, attempts)
					repeated++
				}
			}
			if s == syscall.SIGKILL {
				require.Zero(t, repeated, "all leases were good")
			} else { // the grace of a second after a connection may have ended
				require.LessOrEqual(t, repeated, workers*8)
			}
		})
	}
}

// TestNothingIsLostByABrokerThatIsKilledAgainAndAgain kills the broker at random points of the work:
// in the end every message is acked, and none stays behind as leased by nobody.
func TestNothingIsLostByABrokerThatIsKilledAgainAndAgain(t *testing.T) {
	t.Parallel()
	const messages, kills = 600, 8
	rng := rand.New(rand.NewPCG(86, 3))
	n := startNode(t, "")
	n.publish(0, messages)
	var j journal
	var begun atomic.Int64
	n.employ(&j, 4, func(context.Context) { begun.Add(1) }, client.Visibility(500*time.Millisecond), client.RetryBackoff(0, 0), client.MaxAttempts(0))
	for at := int64(0); at < kills*60; {
		at += rng.Int64N(60)
		require.True(t, eventually(func() bool { return begun.Load() >= at }))
		n.kill()
		n.live("")
	}
	n.settles(protocol.QueueCounts{Accepted: messages, Acked: messages})
	require.Len(t, j.attempts(), messages)
	for id, attempts := range j.attempts() {
		for i, a := range attempts[1:] {
			require.Greater(t, a, attempts[i], "each delivery of job %s counts: %v", id, attempts)
		}
	}
}
