package client_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// idTopic is the topic "t" of a broker in virtual time.
type idTopic struct {
	*testing.T
	b *brokertest.Broker
	c *client.Client
}

func runIDs(t *testing.T, test func(*idTopic), settings ...client.TopicOption) {
	testenv.Run(t, func(t *testing.T) { test(newIDTopic(t, testenv.Start(t), settings...)) })
}

func newIDTopic(t *testing.T, b *brokertest.Broker, settings ...client.TopicOption) *idTopic {
	x := &idTopic{t, b, b.Client()}
	require.NoError(t, x.set(settings...))
	return x
}

func (x *idTopic) set(settings ...client.TopicOption) error {
	_, err := x.c.EnsureTopic(x.Context(), "t", settings...)
	return err
}

// withID makes a message from "ID=VALUE".
func withID(text string) client.Message {
	id, value, _ := strings.Cut(text, "=")
	return client.Message{Topic: "t", ID: id, Value: []byte(value)}
}

func outcomeText(ack client.Ack, err error) string {
	if conflict, ok := errors.AsType[*client.IDConflictError](err); ok && errors.Is(err, protocol.IDConflict) {
		return conflict.ID + "!" + conflict.First.String()
	}
	switch {
	case err != nil:
		return protocol.AsError(err).Code.Name()
	case ack.Duplicate:
		return "=" + ack.String()
	}
	return ack.String()
}

// publish sends messages together from a new producer, and returns their outcomes.
func (x *idTopic) publish(messages []client.Message, options ...client.ProducerOption) []string {
	p, err := x.c.NewProducer(append(options, client.Linger(time.Second))...)
	require.NoError(x, err)
	outcomes := make([]string, len(messages))
	for i, m := range messages {
		require.NoError(x, p.Async(m, func(ack client.Ack, err error) { outcomes[i] += outcomeText(ack, err) }))
	}
	require.NoError(x, p.Close(x.Context()))
	records, bytes := p.Buffered()
	require.Zero(x, records+bytes)
	return outcomes
}

// send is publish for "ID=VALUE ID=VALUE …".
func (x *idTopic) send(text string) string {
	var messages []client.Message
	for field := range strings.FieldsSeq(text) {
		messages = append(messages, withID(field))
	}
	return strings.Join(x.publish(messages), " ")
}

func (x *idTopic) stored(topic string) string {
	var list []string
	for r, err := range x.c.Read(x.Context(), topic, client.Until(protocol.End), client.IncludeQueueOnly()) {
		require.NoError(x, err)
		list = append(list, r.MessageID()+"="+string(r.Value))
	}
	return strings.Join(list, " ")
}

// Guarantee: a message ID is stored once within its window.
func TestIDsInOneBatchHaveSeparateOutcomes(t *testing.T) {
	runIDs(t, func(x *idTopic) {
		require.Equal(x, "t/0@0 t/0@1", x.send("a=1 b=2"))
		require.Equal(x, "t/0@2 =t/0@0 =t/0@1 =t/0@2 b!t/0@1 c!t/0@2 t/0@3 t/0@4 t/0@5 =t/0@3",
			x.send("c=3 a=1 b=2 c=3 b=other c=other d=4 =plain =plain d=4"))
		require.Equal(x, "a=1 b=2 c=3 d=4 =plain =plain", x.stored("t"))

		traced, keyed := withID("a=1"), withID("a=1")
		traced.Headers, keyed.Key = []client.Header{{Name: "traceparent", Value: []byte("new")}}, []byte("k")
		require.Equal(x, []string{"=t/0@0", "a!t/0@0"}, x.publish([]client.Message{traced, keyed}))

		p := producer(x.T, x.c)
		for _, m := range []string{"a=other", "e=5", "b=other"} {
			require.NoError(x, p.Async(withID(m), nil))
		}
		undelivered, ok := errors.AsType[*client.UndeliveredError](p.Flush(x.Context()))
		require.True(x, ok)
		require.EqualValues(x, 2, undelivered.Refused)
	})
}

func TestTheIDOfAJobThatWasCancelledOutOfASharedTicketIsAConflict(t *testing.T) {
	runIDs(t, func(x *idTopic) {
		q, err := x.c.Queue("t", "q")
		require.NoError(x, err)
		_, err = q.Ensure(x.Context())
		require.NoError(x, err)
		cancelled, kept := withID("a=1"), withID("b=1")
		cancelled.DeliverAt = time.Now().Add(time.Hour)
		kept.DeliverAt = cancelled.DeliverAt
		tickets := x.publish([]client.Message{cancelled, kept}, client.ShareTickets())
		require.Equal(x, tickets[0], tickets[1])
		_, err = q.Cancel(x.Context(), client.JobWithID("a"))
		require.NoError(x, err)
		for _, clean := range []bool{false, true, true} { // from memory, the log, and a checkpoint
			require.Equal(x, "a!"+tickets[0]+" ="+tickets[0], x.send("a=1 b=1"))
			x.b.Restart(clean)
		}
	})
}

// withHeaders is withID for a message with the headers "NAME=VALUE NAME=VALUE …".
func withHeaders(text, headers string) client.Message {
	m := withID(text)
	for field := range strings.FieldsSeq(headers) {
		name, value, _ := strings.Cut(field, "=")
		m.Headers = append(m.Headers, client.Header{Name: name, Value: []byte(value)})
	}
	return m
}

func TestAnIDWithOtherHeadersIsAConflictUnlessTheyAreForTracing(t *testing.T) {
	runIDs(t, func(x *idTopic) {
		x.publish([]client.Message{withHeaders("a=1", "type=placed shop=eu traceparent=1"), withID("b=1")})
		for _, clean := range []bool{false, true, true} { // from memory, the log, and a checkpoint
			for headers, want := range map[string]string{
				"shop=eu type=placed": "=t/0@0",
				"shop=eu type=placed aws.message-id=2 aws.trace-header=2":    "=t/0@0",
				"type=placed traceparent=2 shop=eu X-B3-TraceId=2 baggage=2": "=t/0@0",
				"type=refunded shop=eu":       "a!t/0@0",
				"type=eu shop=placed":         "a!t/0@0",
				"type=placed":                 "a!t/0@0",
				"type=placed shop=eu extra=1": "a!t/0@0",
			} {
				require.Equal(x, []string{want}, x.publish([]client.Message{withHeaders("a=1", headers)}), headers)
			}
			require.Equal(x, []string{"b!t/0@1"}, x.publish([]client.Message{withHeaders("b=1", "type=placed")}))
			x.b.Restart(clean)
		}
	})
}

// Guarantee: a message ID is stored once within its window.
func TestIDsSurviveRestartsAndTrimsUntilTheirWindowEnds(t *testing.T) {
	runIDs(t, func(x *idTopic) {
		require.Equal(x, "t/0@0", x.send("a=1"))
		x.b.Restart(false) // from the log
		require.Equal(x, "=t/0@0 t/0@1", x.send("a=1 b=2"))
		_, err := x.c.TrimTopic(x.Context(), "t", protocol.AllPartitions, protocol.End, false)
		require.NoError(x, err)
		require.Empty(x, x.stored("t"))
		testenv.Sleep(40 * time.Second)
		require.Equal(x, "t/0@2", x.send("c=3"))
		x.b.Restart(false) // from a checkpoint and the log
		require.Equal(x, "=t/0@0 b!t/0@1 =t/0@2", x.send("a=1 b=other c=3"))
		x.b.Restart(true)
		testenv.Sleep(30 * time.Second)
		require.Equal(x, "t/0@3 =t/0@2", x.send("a=again c=3"))
		x.b.Restart(false)
		require.Equal(x, "=t/0@3", x.send("a=again"))

		require.NoError(x, x.c.DeleteTopic(x.Context(), "t"))
		require.Equal(x, "t/0@0", x.send("a=again"))
	}, client.TopicIDWindow(time.Minute))
}

func TestIDsSurviveAClockSetForward(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var step atomic.Int64
		x := newIDTopic(t, testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) {
			o.Now = func() int64 { return time.Now().UnixNano() + step.Load() }
			o.Elapsed = func() int64 { return time.Now().UnixNano() }
		}}))
		require.Equal(t, "t/0@0", x.send("a=1"))
		step.Store(int64(time.Hour))
		require.Equal(t, "=t/0@0", x.send("a=1"))
	})
}

func TestIDsSurviveAClockSetBackDuringShutdown(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var step atomic.Int64
		x := newIDTopic(t, testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) {
			step.Store(0) // every start has the right time
			o.Now = func() int64 { return time.Now().UnixNano() + step.Load() }
			o.Elapsed = func() int64 { return time.Now().UnixNano() }
		}}))
		require.Equal(t, "t/0@0", x.send("a=1"))
		step.Store(-int64(time.Hour))
		x.b.Restart(true)
		require.Zero(t, step.Load())
		require.Equal(t, "=t/0@0", x.send("a=1"))
	})
}

// Guarantee: this limit holds, and does not block the work that frees it.
func TestIDTableWhenFullRefusesNewIDsAndForgetsNone(t *testing.T) {
	runIDs(t, func(x *idTopic) {
		require.Equal(x, "t/0@0", x.send("a=1"))
		require.Equal(x, "QUOTA QUOTA", x.send("b=2 c=3"))
		require.Equal(x, "t/0@1", x.send("c=3"))
		require.Equal(x, "QUOTA", x.send("b=2"))
		require.Equal(x, "=t/0@0 =t/0@1 t/0@2", x.send("a=1 c=3 =plain"))
		testenv.Sleep(time.Minute)
		require.Equal(x, "t/0@3", x.send("b=2"))
	}, client.TopicMaxIDs(2), client.TopicIDWindow(time.Minute))
}

func TestIDIsNotUsedUpByAFailedAppend(t *testing.T) {
	runIDs(t, func(x *idTopic) {
		require.Equal(x, "NO_DESTINATION", x.send("a=1"))
		require.NoError(x, x.set(client.TopicRequireSubscription(false)))
		require.Equal(x, "t/0@0", x.send("a=2"))
	}, client.TopicRequireSubscription(true))
}

func TestIDRepeatOfADelayedMessageGetsItsTicket(t *testing.T) {
	for name, options := range map[string][]client.ProducerOption{"own tickets": nil, "shared tickets": {client.ShareTickets()}} {
		t.Run(name, func(t *testing.T) {
			runIDs(t, func(x *idTopic) {
				delayed := func(texts ...string) (list []client.Message) {
					due := time.Now().Add(30 * time.Second)
					for _, text := range texts {
						m := withID(text)
						m.DeliverAt = due
						list = append(list, m)
					}
					return list
				}
				require.Equal(x, "t/0@0", x.send("now=0"))
				require.Equal(x, []string{"t/0#2"}, x.publish(delayed("a=1"), options...))
				want := []string{"t/0#3", "=t/0#2", "=t/0@0", "t/0#4", "=t/0#3", "a!t/0#2"}
				if options != nil {
					want[3] = "t/0#3"
				}
				require.Equal(x, want, x.publish(delayed("b=2", "a=1", "now=0", "c=3", "b=2", "a=other"), options...))
				testenv.Sleep(time.Minute)
				x.b.Restart(false)
				require.Equal(x, "=t/0#2 =t/0#3 ="+want[3], x.send("a=1 b=2 c=3"))
				require.ElementsMatch(x, strings.Fields("now=0 a=1 b=2 c=3"), strings.Fields(x.stored("t")))
			})
		})
	}
}

func TestIDAndPlainMessagesKeepTheirOrderAcrossRetries(t *testing.T) {
	runIDs(t, func(x *idTopic) {
		rng, p := rand.New(rand.NewPCG(3, 4)), producer(x.T, x.c, client.BatchBytes(2048))
		var want []string
		var offsets []uint64
		for round := range 6 {
			if round%2 == 0 {
				x.b.Fail("PRODUCE", 1, protocol.NoSpace)
			} else {
				x.b.DropAnswersAfter(29 * rng.IntN(3))
			}
			for i := range 40 {
				text := fmt.Sprintf("=%0300d", len(want))
				if (i/20+round/2)%2 == 0 {
					text = fmt.Sprint(len(want), text)
				}
				want = append(want, text)
				require.NoError(x, p.Async(withID(text), func(ack client.Ack, err error) {
					if err == nil {
						offsets = append(offsets, ack.Offset)
					}
				}))
			}
			require.NoError(x, p.Flush(x.Context()))
		}
		require.Equal(x, want, strings.Fields(x.stored("t")))
		require.Len(x, offsets, len(want))
		require.IsIncreasing(x, offsets)
	})
}

func TestIDsAreRoutedAndKeepATopicFromChangingItsHash(t *testing.T) {
	runIDs(t, func(x *idTopic) {
		for i, outcome := range strings.Fields(x.send("0=v 1=v 2=v 3=v 4=v 5=v")) {
			require.Contains(x, outcome, fmt.Sprintf("t/%d@", protocol.PartitionOf(fmt.Append(nil, i), 4)))
		}
		otherHash := client.TopicKeyHash(protocol.KeyHashCRC32)
		require.ErrorContains(x, x.set(otherHash), "remembers message IDs")
		require.ErrorContains(x, x.set(otherHash, client.TopicPartitions(5)), "remembers message IDs")
		require.NoError(x, x.set(otherHash, client.TopicIDWindow(0)))
		require.NotContains(x, x.send("b=1 b=1"), "=")
	}, client.TopicPartitions(4), client.TopicIDWindow(time.Minute))
}

func TestIDIsNotARepeatInCopiesOfAMessage(t *testing.T) {
	runIDs(t, func(x *idTopic) {
		x.send("a=1")
		q, err := x.c.Queue("t", "workers")
		require.NoError(x, err)
		var copied client.Message
		for d, err := range q.Deliveries(x.Context()) {
			require.NoError(x, err)
			require.Equal(x, "a", d.MessageID())
			copied = d.Forward("t")
			require.NoError(x, d.Dead(x.Context(), "no"))
			break
		}
		testenv.Sleep(time.Second)
		require.Equal(x, "a=1", x.stored("t.dlq"))
		_, err = x.c.Redrive(x.Context(), "t.dlq", client.RedriveOptions{})
		require.NoError(x, err)
		renamed := copied
		renamed.ID = "b"
		require.Equal(x, []string{"t/0@2", "t/0@3"}, x.publish([]client.Message{copied, renamed}))
		require.Equal(x, "a=1 a=1 a=1 b=1", x.stored("t"))
	})
}

func TestIDsAreValidatedImmediately(t *testing.T) {
	runIDs(t, func(x *idTopic) {
		long := strings.Repeat("x", protocol.MaxID)
		require.Equal(x, "t/0@0", x.send(long+"=1"))
		require.ErrorIs(x, producer(x.T, x.c).Async(withID(long+"x=1"), nil), protocol.TooLarge)
		require.ErrorContains(x, producer(x.T, x.c, client.ProducerName("n")).Async(withID("a=1"), nil), "named producer")
	})
}

func TestIDsAreCheckedWithoutAcknowledgements(t *testing.T) {
	runIDs(t, func(x *idTopic) {
		require.Equal(x, []string{"t/0", "t/0", "t/0"}, x.publish([]client.Message{withID("a=1"), withID("a=1"), withID("b=2")}, client.Durable(protocol.LevelNone)))
		testenv.Sleep(time.Second)
		require.Equal(x, "a=1 b=2", x.stored("t"))
	}, client.TopicDurability(protocol.LevelNone))
}

func TestIDsAreCheckedInCompressedBatches(t *testing.T) {
	runIDs(t, func(x *idTopic) {
		value := "=" + strings.Repeat("text", 1000)
		require.Equal(x, "t/0@0", x.send("a"+value))
		require.Equal(x, "t/0@1 =t/0@0 t/0@2", x.send("b"+value+" a"+value+" c"+value))
		info, err := x.c.DescribeTopic(x.Context(), "t")
		require.NoError(x, err)
		require.Less(x, info.Partitions[0].Bytes, uint64(len(value)))
		x.b.Restart(false)
		require.NoError(x, x.set(client.TopicCompress(false)))
		require.Equal(x, "=t/0@0 =t/0@2 b!t/0@1", x.send("a"+value+" c"+value+" b=other"))
	}, client.TopicCompress(true))
}

func TestIDRepeatIsAnsweredWhileTheBacklogIsFull(t *testing.T) {
	runIDs(t, func(x *idTopic) {
		q, err := x.c.Queue("t", "workers")
		require.NoError(x, err)
		_, err = q.Ensure(x.Context())
		require.NoError(x, err)
		require.Equal(x, "t/0@0", x.send("a=1"))
		require.Equal(x, []string{"THROTTLED"}, x.publish([]client.Message{withID("b=2")}, client.FailOnBacklog()))
		require.Equal(x, "=t/0@0", x.send("a=1"))
	}, client.TopicMaxBacklog(1))
}

func TestIDRepeatIsNotDurableBeforeTheOriginal(t *testing.T) {
	runIDs(t, func(x *idTopic) {
		written, durable := producer(x.T, x.c), producer(x.T, x.c, client.Durable(protocol.LevelDurable))
		_, err := durable.Send(x.Context(), withID("first=0"))
		require.NoError(x, err)
		testenv.Sleep(time.Second)
		x.b.FailSync()
		for _, duplicate := range []bool{false, true} {
			ack, err := written.Send(x.Context(), withID("a=1"))
			require.NoError(x, err)
			require.Equal(x, client.Ack{Topic: "t", Level: protocol.LevelWritten, Offset: 1, Duplicate: duplicate}, ack)
		}
		_, err = durable.Send(x.Context(), withID("a=1"))
		require.ErrorIs(x, err, protocol.StorageFailed)
		x.b.Restart(false)
	}, client.TopicDurability(protocol.LevelWritten))
}

func TestIDIsNotRoutedByThePartitionsOfADeletedTopic(t *testing.T) {
	runIDs(t, func(x *idTopic) {
		m := withID("a=1")
		for i := 0; protocol.PartitionOf([]byte(m.ID), 3) != 0 || protocol.PartitionOf([]byte(m.ID), 2) != 1; i++ {
			m.ID = fmt.Sprint("a", i)
		}
		stale := producer(x.T, x.c)
		_, err := stale.Send(x.Context(), m)
		require.NoError(x, err)
		require.NoError(x, x.c.DeleteTopic(x.Context(), "t"))
		require.NoError(x, x.set(client.TopicPartitions(2)))

		_, err = stale.Send(x.Context(), m)
		require.ErrorIs(x, err, protocol.UnknownPartition)
		testenv.Sleep(time.Millisecond)
		require.Equal(x, "t/1@0", outcomeText(stale.Send(x.Context(), m)))
		require.Equal(x, m.ID+"=1", x.stored("t"))
	}, client.TopicPartitions(3))
}
