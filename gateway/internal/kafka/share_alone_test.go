package kafka

import (
	"context"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv"
)

// withPartitions creates a queue without backoff.
func (e *env) withPartitions(n int, options ...client.QueueOption) *env {
	e.createTopic("orders", n)
	e.ensureWorkers(append(options, client.RetryBackoff(0, 0))...)
	return e
}

func (e *env) publishIn(partition uint32, values ...string) {
	var messages []client.Message
	for _, v := range values {
		messages = append(messages, client.Message{Partition: client.Partition(partition), Key: []byte(v), Value: []byte(v)})
	}
	e.publish(messages...)
}

// answerAll acknowledges all records of the last response in one way, and requests up to n more.
func (k *taker) answerAll(kind int8, n int32) string {
	q := k.request(n)
	for _, t := range k.last.Topics {
		for _, p := range t.Partitions {
			acks := &q.Topics[0].Partitions[p.Partition].AcknowledgementBatches
			for _, a := range p.AcquiredRecords {
				*acks = append(*acks, ackOf(a.FirstOffset, a.LastOffset, kind))
			}
		}
	}
	return k.result(k.ask(q))
}

// takeFrom fetches from one partition, as a member does that reaches the others through other gateways.
func (k *taker) takeFrom(partition int32, acks ...ackBatch) string {
	q := k.request(9, acks...)
	q.Topics[0].Partitions = q.Topics[0].Partitions[:1]
	q.Topics[0].Partitions[0].Partition = partition
	return k.result(k.ask(q))
}

func TestShareResponsesShrinkNearTheDeliveryLimit(t *testing.T) {
	for limit, want := range map[int][]int{1: {100}, 2: {100, 1}, 3: {100, 100, 1}, 5: {100, 100, 100, 50, 1}, 8: {100, 100, 100, 100, 50, 25, 12, 1}} {
		testenv.Run(t, func(t *testing.T) {
			k := start(t).withJobs(100, client.MaxAttempts(limit)).taker()
			k.take(500)
			for _, n := range want {
				require.Len(t, k.values, n, "limit %d", limit)
				k.answerAll(ackRelease, 500)
			}
		})
	}
}

func TestShareResponseWithRecordsNearTheLimitIsNotFilledUp(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		k := start(t).withJobs(12, client.MaxAttempts(4), client.StrictLanes()).taker()
		k.take(12)
		k.answerAll(ackRelease, 12)
		require.Equal(t, "0-5#3", k.answerAll(ackRelease, 12))
	})
}

// Guarantee: a share group delivers each record until it is accepted or becomes a dead letter.
func TestShareBadRecordTakesNoOtherWithIt(t *testing.T) {
	closeSession := func(_ *env, k *taker) {
		k.epoch = closingEpoch
		require.NoError(k.t, k.settle())
	}
	for name, test := range map[string]struct {
		fail   func(*env, *taker)
		option client.QueueOption
	}{
		"close":      {closeSession, client.MaxAttempts(5)},
		"limit of 2": {closeSession, client.MaxAttempts(2)},
		"ordered":    {closeSession, client.Ordered()},
		"fair":       {closeSession, client.Fair()},
		"rate":       {closeSession, client.Rate(1000, time.Second)},
		"release":    {func(_ *env, k *taker) { k.answerAll(ackRelease, 0) }, client.MaxAttempts(5)},
		"expiry":     {func(*env, *taker) { testenv.Sleep(2 * time.Second) }, client.Visibility(time.Second)},
		"restart": {func(e *env, k *taker) {
			closeSession(e, k)
			e.broker.Restart(false)
		}, client.MaxAttempts(2)},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				e := start(t).withPartitions(3, test.option)
				e.publishIn(0, numbers(0, 30, 0)...)
				e.publishIn(1, append([]string{"bad"}, numbers(30, 100, 0)...)...)
				e.publishIn(2, numbers(100, 110, 0)...)
				var done []string
				k := e.taker()
				for k.take(500); len(k.values) > 0; k.take(500) {
					if slices.Contains(k.values, "bad") {
						test.fail(e, k)
						k = e.taker()
						continue
					}
					done = append(done, k.values...)
					k.answerAll(ackAccept, 0)
				}
				require.ElementsMatch(t, numbers(0, 110, 0), done)
			})
		})
	}
}

func TestShareLastDeliveryDoesNotWaitInAClient(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t).withJobs(4, client.MaxAttempts(2))
		k := e.taker()
		require.Equal(t, "0-1#1", k.take(2))
		require.Empty(t, k.take(9, ackOf(0, 0, ackRelease)), "the member is working on record 1")
		require.Equal(t, "0-0#2", k.take(9, ackOf(1, 1, ackAccept)))
		require.Empty(t, k.take(9), "nothing joins a last delivery")
		require.NoError(t, k.settle(ackOf(0, 0, ackRenew)))
		require.Equal(t, "2-3#1", k.take(9), "a long job does not hold up the member")

		require.Empty(t, k.take(9, ackOf(0, 0, ackAccept), ackOf(2, 2, ackRelease)))
		testenv.Sleep(time.Minute)
		require.Equal(t, "2-2#2", k.take(9), "nor does a lock that has expired")
	})
}

func TestShareLastDeliveryAvoidsWhatTheMemberHoldsThroughOtherGateways(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startCluster(t, 1).withPartitions(2, client.MaxAttempts(4))
		e.publishIn(0, "a")
		e.publishIn(1, "b")
		first, second := e.taker(), e.taker()
		first.takeFrom(0)
		second.takeFrom(1)
		for range 2 {
			first.takeFrom(0, ackOf(0, 0, ackRelease))
			second.takeFrom(1, ackOf(0, 0, ackRelease))
		}
		require.Empty(t, first.takeFrom(0, ackOf(0, 0, ackRelease)), "b is on its third delivery")
		require.Equal(t, "0-0#4", second.takeFrom(1, ackOf(0, 0, ackRelease)))
		require.Empty(t, first.takeFrom(0), "b is on its last delivery")
		require.Empty(t, second.takeFrom(1, ackOf(0, 0, ackAccept)))
		require.Equal(t, "0-0#4", first.takeFrom(0))
	})
}

func TestShareLastDeliveriesTakeTurnsWithOtherPartitions(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t).withPartitions(2, client.MaxAttempts(2))
		e.publishIn(0, numbers(0, 30, 0)...)
		k := e.taker()
		k.take(30)
		require.Equal(t, "0-0#2", k.answerAll(ackRelease, 10))
		e.publishIn(1, numbers(30, 130, 0)...)
		bySize := map[int]int{}
		for range 10 {
			k.answerAll(ackAccept, 10)
			bySize[len(k.values)]++
		}
		require.InDelta(t, 5, bySize[1], 1, bySize)
		require.InDelta(t, 5, bySize[10], 1, bySize)
	})
}

func TestShareTopicsTakeTurnsWhenEachFetchIsAcknowledgedSeparately(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t).withJobs(9)
		e.createTopic("mails", 1)
		mails, err := e.native.Queue("mails", "workers")
		require.NoError(t, err)
		_, err = mails.Ensure(t.Context())
		require.NoError(t, err)
		require.NoError(t, e.produceOne(e.franz(), "mails"))
		k, seen := e.taker(), map[[16]byte]bool{}
		other := k.metadata(kmsg.MetadataRequestTopic{Topic: new("mails")})[0].TopicID
		require.Empty(t, k.take(0))
		for range 2 {
			q := k.request(1)
			q.Topics = append(q.Topics, kmsg.ShareFetchRequestTopic{TopicID: other, Partitions: []kmsg.ShareFetchRequestTopicPartition{{}}})
			k.result(k.ask(q))
			for _, topic := range k.last.Topics {
				seen[topic.TopicID] = seen[topic.TopicID] || len(topic.Partitions[0].AcquiredRecords) > 0
			}
			require.NoError(t, k.settle())
		}
		require.Equal(t, map[[16]byte]bool{k.topic.TopicID: true, other: true}, seen)
	})
}

// franz-go fetches ahead of the application, and from all gateways at once.
func TestShareConsumerThatClosesAtABadRecordLosesNoOther(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startCluster(t, 2).withPartitions(4)
		e.publishIn(0, "bad")
		for p := range 4 {
			e.publishIn(uint32(p), numbers(10*p, 10*p+10, 0)...)
		}
		done := map[string]bool{}
		consume := func() (closedEarly bool) {
			c := e.franz(kgo.ShareGroup("workers"), kgo.ConsumeTopics("orders"))
			defer c.Close()
			for {
				ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
				values := valuesOf(c.PollFetches(ctx).Records())
				cancel()
				testenv.Sleep(20 * time.Millisecond)
				if len(values) == 0 || slices.Contains(values, "bad") {
					return len(values) > 0
				}
				for _, v := range values {
					done[v] = true
				}
				c.MarkAcks(kgo.AckAccept)
			}
		}
		closes := 0
		for consume() {
			closes++
		}
		require.Equal(t, 5, closes)
		require.ElementsMatch(t, numbers(0, 40, 0), slices.Collect(maps.Keys(done)))
	})
}
