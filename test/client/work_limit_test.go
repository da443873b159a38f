package client_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

var toFullTopic = client.Message{Topic: "full"}

// limitScene has jobs with one attempt each in topic t, and a topic that is at its max_backlog.
type limitScene struct {
	*testing.T
	broker *brokertest.Broker
	client *client.Client
	queue  *client.Queue
	full   *client.Queue
	runs   atomic.Int64
	log    strings.Builder // to be read after the worker has stopped
}

func newLimitScene(t *testing.T, jobs int, options ...client.QueueOption) *limitScene {
	s := &limitScene{T: t, broker: testenv.Start(t)}
	s.client = s.broker.Client(client.Logger(slog.New(slog.NewTextHandler(&s.log, nil))))
	topicOf(t, s.client, 1)
	share(t, s.client, 1, jobs)
	s.queue = controlledQueue(t, s.client, "t", append(options, client.MaxAttempts(1), client.Visibility(2*time.Second))...)
	_, err := s.client.EnsureTopic(t.Context(), "full", client.TopicPartitions(1), client.TopicMaxBacklog(1))
	require.NoError(t, err)
	s.full = controlledQueue(t, s.client, "full")
	_, err = s.full.Ensure(t.Context())
	require.NoError(t, err)
	require.NoError(t, producer(t, s.client).SendAtomic(t.Context(), toFullTopic))
	return s
}

// workFor runs one worker.
func (s *limitScene) workFor(d time.Duration, handler client.Handler) {
	ctx, cancel := context.WithTimeout(s.Context(), d)
	defer cancel()
	require.NoError(s, s.queue.Work(ctx, 1, func(ctx context.Context, d *client.Delivery) error {
		s.runs.Add(1)
		return handler(ctx, d)
	}))
}

func (s *limitScene) requireEnded(acked, dead uint64) {
	s.Helper()
	testenv.Sleep(5 * time.Second) // a lease that was left behind expires
	info, err := s.client.DescribeSubscription(s.Context(), "t", "q")
	require.NoError(s, err)
	require.Equal(s, acked, info.Counts.Acked, "acked")
	require.Equal(s, dead, info.Counts.Dead, "dead")
}

func continueInFullTopic(ctx context.Context, d *client.Delivery) error {
	return d.Then(ctx, toFullTopic)
}

func TestLimitCostsNoAttemptAndHoldsUpNoOtherJob(t *testing.T) {
	for name, options := range map[string][]client.QueueOption{
		"defaults":      nil,
		"prefetch":      {client.Prefetch(50)},
		"no extensions": {client.Prefetch(50), client.AutoExtend(0)},
		"timeout":       {client.HandlerTimeout(300 * time.Millisecond)},
	} {
		runSubtest(t, name, func(t *testing.T) {
			const refused = 20
			s := newLimitScene(t, 2*refused, options...)
			s.workFor(time.Minute, func(ctx context.Context, d *client.Delivery) error {
				if d.Offset >= refused {
					return nil
				}
				return errors.New(fmt.Sprint("not wrapped: ", d.Then(context.WithoutCancel(ctx), toFullTopic)))
			})
			s.requireEnded(refused, 0)
			require.LessOrEqual(t, s.runs.Load(), int64(refused+5*refused), "the delay grows")
			require.Regexp(t, "full/0.*max_backlog", s.log.String())
			require.LessOrEqual(t, strings.Count(s.log.String(), "level=WARN"), 6)
			require.NotContains(t, s.log.String(), "level=ERROR")
		})
	}
}

func TestLimitCostsNoAttemptInAnySettlement(t *testing.T) {
	out := client.Message{Topic: "t"}
	for name, c := range map[string]struct {
		request string
		settle  func(context.Context, *client.Producer, *client.Delivery) error
	}{
		"Batch": {"TRANSACT", func(ctx context.Context, _ *client.Producer, d *client.Delivery) error {
			return d.Batch(ctx, nil, out)
		}},
		"AckWithResult": {"TRANSACT", func(ctx context.Context, _ *client.Producer, d *client.Delivery) error {
			return d.AckWithResult(ctx, strings.Repeat("x", 2*protocol.MaxResult))
		}},
		"AckAndSendAtomic": {"TRANSACT", func(ctx context.Context, p *client.Producer, d *client.Delivery) error {
			return d.AckAndSendAtomic(ctx, p, out)
		}},
		"AckAndSend": {"PRODUCE", func(ctx context.Context, p *client.Producer, d *client.Delivery) error {
			return d.AckAndSend(ctx, p, out)
		}},
	} {
		for code, dead := range map[protocol.Code]uint64{protocol.Throttled: 0, protocol.Quota: 0, protocol.NoSpace: 0, protocol.Denied: 1} {
			runSubtest(t, name+"/"+code.Name(), func(t *testing.T) {
				s := newLimitScene(t, 1)
				timeout := 3 * time.Second
				if c.request == "PRODUCE" { // a message that outlasts the call may still be stored
					timeout = 300 * time.Millisecond
				}
				p := producer(t, s.client, client.DeliveryTimeout(timeout))
				s.broker.Fail(c.request, math.MaxInt, code)
				s.workFor(2*time.Second, func(ctx context.Context, d *client.Delivery) error {
					ctx, cancel := context.WithTimeout(ctx, time.Second)
					defer cancel()
					return c.settle(ctx, p, d)
				})
				s.requireEnded(0, dead)
			})
		}
	}
}

func TestLimitExcusesNoOtherFailure(t *testing.T) {
	for name, afterRefusal := range map[string]client.Handler{
		"panic": func(context.Context, *client.Delivery) error { panic("bug") },
		"Dead":  func(context.Context, *client.Delivery) error { return client.Dead(errors.New("too late")) },
		"invalid step": func(ctx context.Context, d *client.Delivery) error {
			return d.Then(ctx, client.Message{ID: "a"})
		},
	} {
		runSubtest(t, name, func(t *testing.T) {
			s := newLimitScene(t, 1)
			s.workFor(time.Second, func(ctx context.Context, d *client.Delivery) error {
				assert.True(t, client.IsBacklogFull(continueInFullTopic(ctx, d)))
				return afterRefusal(ctx, d)
			})
			s.requireEnded(0, 1)
		})
	}
}

func TestLimitOfASlowTopicRepeatsNoHandler(t *testing.T) {
	for name, c := range map[string]struct {
		jobTime time.Duration
		options []client.ProducerOption
	}{
		"defaults":      {jobTime: 3 * time.Second},
		"WaitOnBacklog": {10 * time.Second, []client.ProducerOption{client.WaitOnBacklog()}},
	} {
		runSubtest(t, name, func(t *testing.T) {
			const jobs = 4
			s := newLimitScene(t, jobs)
			ctx, stop := context.WithCancel(t.Context())
			stopped := make(chan error, 1)
			go func() {
				stopped <- s.full.Work(ctx, 1, func(context.Context, *client.Delivery) error {
					<-time.After(c.jobTime)
					return nil
				})
			}()
			p := producer(t, s.client, c.options...)
			s.workFor(time.Minute, func(ctx context.Context, d *client.Delivery) error {
				return d.AckAndSendAtomic(ctx, p, toFullTopic)
			})
			stop()
			require.NoError(t, <-stopped)
			s.requireEnded(jobs, 0)
			require.EqualValues(t, jobs, s.runs.Load())
		})
	}
}

func TestLimitOnAPlainAckRepeatsNoHandler(t *testing.T) {
	for _, code := range []protocol.Code{protocol.Throttled, protocol.NoSpace} {
		runSubtest(t, code.Name(), func(t *testing.T) {
			s := newLimitScene(t, 3, client.Prefetch(3))
			s.broker.Fail("SETTLE", 10, code)
			s.workFor(5*time.Second, func(context.Context, *client.Delivery) error { return nil })
			s.requireEnded(3, 0)
			require.EqualValues(t, 3, s.runs.Load())
			require.Contains(t, s.log.String(), "a limit refused the settlement: "+code.Name())
		})
	}
}

func TestLimitCostsNoAttemptInALoop(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := newLimitScene(t, 1)
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
		defer cancel()
		for d, err := range s.queue.Deliveries(ctx) {
			require.NoError(t, err)
			require.ErrorIs(t, continueInFullTopic(ctx, d), protocol.Throttled)
			if s.runs.Add(1) == 2 { // the first is left to its lease, and the second to the end of the loop
				break
			}
		}
		s.requireEnded(0, 0)
	})
}

func TestLimitIsInTheStatusOfABoundedNumberOfJobs(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const shown = 256
		s := newLimitScene(t, shown+1)
		progressOf := func(offset uint64) string {
			status, err := s.queue.Status(t.Context(), client.JobAt(0, offset))
			require.NoError(t, err)
			return status.Progress
		}
		s.workFor(8*time.Second, continueInFullTopic)
		require.Equal(t, "a limit refused the settlement: THROTTLED (max_backlog)", progressOf(shown-1))
		require.Empty(t, progressOf(shown))
		s.workFor(8*time.Second, func(context.Context, *client.Delivery) error { return client.Snooze(time.Hour, nil) })
		require.Empty(t, progressOf(0))
	})
}

func TestLimitCostsAnAttemptIfAFollowUpMayBeStored(t *testing.T) {
	stored := client.Message{Topic: "other"}
	for name, settle := range map[string]func(context.Context, *limitScene, *client.Delivery) error{
		"one of two": func(ctx context.Context, s *limitScene, d *client.Delivery) error {
			return d.AckAndSend(ctx, producer(s.T, s.client, client.FailOnBacklog()), stored, toFullTopic)
		},
		"in an earlier call": func(ctx context.Context, s *limitScene, d *client.Delivery) error {
			p := producer(s.T, s.client, client.FailOnBacklog())
			assert.Error(s, d.AckAndSend(ctx, p, stored, toFullTopic))
			return d.AckAndSend(ctx, p, toFullTopic)
		},
		"still buffered": func(ctx context.Context, s *limitScene, d *client.Delivery) error {
			ctx, cancel := context.WithTimeout(ctx, time.Second)
			defer cancel()
			return d.AckAndSend(ctx, producer(s.T, s.client, client.DeliveryTimeout(3*time.Second)), toFullTopic)
		},
		"the context ends": func(ctx context.Context, s *limitScene, d *client.Delivery) error {
			ctx, cancel := context.WithTimeout(ctx, 1200*time.Millisecond)
			defer cancel()
			return d.AckAndSend(ctx, producer(s.T, s.client, client.DeliveryTimeout(time.Second)), stored, toFullTopic)
		},
	} {
		runSubtest(t, name, func(t *testing.T) {
			s := newLimitScene(t, 1)
			s.workFor(2*time.Second, func(ctx context.Context, d *client.Delivery) error { return settle(ctx, s, d) })
			s.requireEnded(0, 1)
		})
	}
}

func TestLimitOnTheSnoozeAtTheEndOfALoopCostsNoAttempt(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := newLimitScene(t, 1, client.AutoExtend(0))
		for d, err := range s.queue.Deliveries(t.Context()) {
			require.NoError(t, err)
			require.ErrorIs(t, continueInFullTopic(t.Context(), d), protocol.Throttled)
			require.True(t, d.Deadline().After(time.Now()), "the call returns while the lease lasts")
			s.broker.Fail("SETTLE", 2, protocol.NoSpace)
			break
		}
		s.requireEnded(0, 0)
		status, err := s.queue.Status(t.Context(), client.JobAt(0, 0))
		require.NoError(t, err)
		require.Contains(t, status.Progress, "max_backlog")
	})
}

func TestLimitRepeatsOnlyTheRestOfAckAndSend(t *testing.T) {
	for name, refuse := range map[string]func(*limitScene) client.Message{
		"a follow-up": func(s *limitScene) client.Message {
			time.AfterFunc(10*time.Second, func() {
				for d := range s.full.Deliveries(s.Context()) {
					assert.NoError(s, d.Ack(s.Context()))
					break
				}
			})
			return toFullTopic
		},
		"the ack": func(s *limitScene) client.Message {
			s.broker.Fail("SETTLE", 2, protocol.NoSpace)
			return client.Message{Topic: "third"}
		},
	} {
		runSubtest(t, name, func(t *testing.T) {
			s := newLimitScene(t, 1)
			p, second := producer(t, s.client, client.DeliveryTimeout(time.Second)), refuse(s)
			s.workFor(20*time.Second, func(ctx context.Context, d *client.Delivery) error {
				return d.AckAndSend(ctx, p, client.Message{Topic: "other"}, second)
			})
			s.requireEnded(1, 0)
			for _, topic := range []string{"other", second.Topic} {
				backlog, err := s.client.Backlog(t.Context(), topic)
				require.NoError(t, err)
				require.EqualValues(t, 1, backlog.Messages, topic)
			}
		})
	}
}

func TestLimitOnExtensionsCostsNoAttempt(t *testing.T) {
	for _, jobTime := range []time.Duration{5 * time.Second, 40 * time.Second} {
		testenv.Run(t, func(t *testing.T) {
			s := newLimitScene(t, 1)
			time.AfterFunc(time.Second/2, func() { s.broker.DiskFull(true) })
			time.AfterFunc(20*time.Second, func() { s.broker.DiskFull(false) })
			s.workFor(time.Minute, func(ctx context.Context, _ *client.Delivery) error {
				<-time.After(jobTime)
				return ctx.Err()
			})
			require.Contains(t, s.log.String(), "NO_SPACE")
			s.requireEnded(1, 0)
			require.EqualValues(t, 1, s.runs.Load())
		})
	}
}

func TestNilDoesNotAckAJobWhoseSettlementFailed(t *testing.T) {
	missing := client.Message{Topic: "missing"}
	cancelled, cancel := context.WithCancel(t.Context())
	cancel()
	for name, c := range map[string]struct {
		settle      client.Handler
		acked, dead uint64
	}{
		"at a limit": {settle: continueInFullTopic},
		"Then": {dead: 1, settle: func(ctx context.Context, d *client.Delivery) error {
			return d.Then(ctx, missing)
		}},
		"Emit": {dead: 1, settle: func(ctx context.Context, d *client.Delivery) error {
			return d.Emit(ctx, missing)
		}},
		"Batch": {dead: 1, settle: func(ctx context.Context, d *client.Delivery) error {
			return d.Batch(ctx, nil, missing)
		}},
		"AckWithResult": {dead: 1, settle: func(ctx context.Context, d *client.Delivery) error {
			return d.AckWithResult(ctx, strings.Repeat("x", client.MaxResultBytes+1))
		}},
		"Nack": {dead: 1, settle: func(_ context.Context, d *client.Delivery) error { return d.Nack(cancelled, "no") }},
		"Snooze": {dead: 1, settle: func(ctx context.Context, d *client.Delivery) error {
			return d.Snooze(ctx, -time.Second, "")
		}},
		"Ack": {acked: 1, settle: func(_ context.Context, d *client.Delivery) error { return d.Ack(cancelled) }},
		"Ack after Then": {acked: 1, settle: func(ctx context.Context, d *client.Delivery) error {
			return errors.Join(d.Then(ctx, missing), d.Ack(ctx))
		}},
	} {
		runSubtest(t, name+"/Work", func(t *testing.T) {
			s := newLimitScene(t, 1)
			s.workFor(time.Minute, func(ctx context.Context, d *client.Delivery) error {
				assert.Error(t, c.settle(ctx, d))
				return nil
			})
			s.requireEnded(c.acked, c.dead)
		})
		runSubtest(t, name+"/WorkMany", func(t *testing.T) {
			s := newLimitScene(t, 2)
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			err := s.queue.WorkMany(ctx, client.SetOptions{}, func(ctx context.Context, set []*client.Delivery) error {
				if set[0].Offset == 0 {
					assert.Error(t, c.settle(ctx, set[0]))
				}
				return nil
			})
			require.NoError(t, err)
			s.requireEnded(c.acked+1, c.dead)
		})
	}
}
