package kafka

import (
	"context"
	"fmt"
	"math"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// taker is a share session of the group workers on all partitions of the topic orders.
type taker struct {
	*socket
	topic  kmsg.MetadataResponseTopic
	epoch  int32
	values []string // of the last response
	last   *kmsg.ShareFetchResponse
}

func (e *env) taker() *taker {
	s := e.socket()
	return &taker{socket: s, topic: s.metadata(kmsg.MetadataRequestTopic{Topic: new("orders")})[0]}
}

// ensureWorkers creates or changes the queue of the group.
func (e *env) ensureWorkers(options ...client.QueueOption) protocol.SubscriptionInfo {
	q, err := e.native.Queue("orders", "workers", options...)
	require.NoError(e.t, err)
	info, err := q.Ensure(e.t.Context())
	require.NoError(e.t, err)
	return info
}

// withJobs creates one partition with n messages, and a queue without backoff.
func (e *env) withJobs(n int, options ...client.QueueOption) *env {
	e.createTopic("orders", 1)
	e.ensureWorkers(append(options, client.RetryBackoff(0, 0))...)
	e.publishJobs(numbers(0, n, 0)...)
	return e
}

func (e *env) publishJobs(values ...string) {
	var messages []client.Message
	for _, v := range values {
		messages = append(messages, client.Message{Key: []byte(strings.TrimSpace(v)), Value: []byte(v)})
	}
	e.publish(messages...)
}

func ackOf(first, last int64, types ...int8) ackBatch {
	return ackBatch{FirstOffset: first, LastOffset: last, AcknowledgeTypes: types}
}

// request returns the next ShareFetch, with acknowledgements for partition 0.
func (k *taker) request(n int32, acks ...ackBatch) *kmsg.ShareFetchRequest {
	topic := kmsg.ShareFetchRequestTopic{TopicID: k.topic.TopicID}
	for _, p := range k.topic.Partitions {
		topic.Partitions = append(topic.Partitions, kmsg.ShareFetchRequestTopicPartition{Partition: p.Partition})
	}
	topic.Partitions[0].AcknowledgementBatches = acks
	k.epoch++
	return &kmsg.ShareFetchRequest{Version: 2, GroupID: new("workers"), MemberID: new("m"), ShareSessionEpoch: k.epoch - 1,
		MaxWaitMillis: 500, MaxBytes: math.MaxInt32, MaxRecords: n, Topics: []kmsg.ShareFetchRequestTopic{topic}}
}

func (k *taker) take(n int32, acks ...ackBatch) string { return k.result(k.ask(k.request(n, acks...))) }

// result lists the errors, and the acquired ranges with their delivery counts. It checks that exactly their records are there.
func (k *taker) result(r kmsg.Response) string {
	var words []string
	addError := func(code int16) {
		if code != 0 {
			words = append(words, kerr.TypedErrorForCode(code).Message)
		}
	}
	k.last, k.values = r.(*kmsg.ShareFetchResponse), nil
	addError(k.last.ErrorCode)
	for _, t := range k.last.Topics {
		for _, p := range t.Partitions {
			addError(p.ErrorCode)
			addError(p.AcknowledgeErrorCode)
			got, _ := kgo.ProcessFetchPartition(kgo.ProcessFetchPartitionOpts{}, &kmsg.FetchResponseTopicPartition{RecordBatches: p.Records}, kgo.DefaultDecompressor(), nil)
			require.NoError(k.t, got.Err)
			k.values = append(k.values, valuesOf(got.Records)...)
			for _, a := range p.AcquiredRecords {
				words = append(words, fmt.Sprintf("%d-%d#%d", a.FirstOffset, a.LastOffset, a.DeliveryCount))
				for offset := a.FirstOffset; offset <= a.LastOffset; offset++ {
					require.Equal(k.t, offset, got.Records[0].Offset)
					got.Records = got.Records[1:]
				}
			}
			require.Empty(k.t, got.Records)
		}
	}
	return strings.Join(words, " ")
}

// settle sends a ShareAcknowledge for partition 0.
func (k *taker) settle(acks ...ackBatch) error {
	var p kmsg.ShareAcknowledgeRequestTopicPartition
	for _, b := range acks {
		p.AcknowledgementBatches = append(p.AcknowledgementBatches, kmsg.ShareAcknowledgeRequestTopicPartitionAcknowledgementBatch(b))
	}
	r := k.ask(&kmsg.ShareAcknowledgeRequest{Version: 2, GroupID: new("workers"), MemberID: new("m"), ShareSessionEpoch: k.epoch, IsRenewAck: true,
		Topics: []kmsg.ShareAcknowledgeRequestTopic{{TopicID: k.topic.TopicID, Partitions: []kmsg.ShareAcknowledgeRequestTopicPartition{p}}},
	}).(*kmsg.ShareAcknowledgeResponse)
	k.epoch++
	if r.ErrorCode != 0 {
		return kerr.ErrorForCode(r.ErrorCode)
	}
	return kerr.ErrorForCode(r.Topics[0].Partitions[0].ErrorCode)
}

// Guarantee: a share group delivers each record until it is accepted or becomes a dead letter.
func TestShareOutcomesAndDeadLetters(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t).withJobs(4, client.MaxAttempts(3))
		k := e.taker()
		require.Equal(t, "0-2#1", k.take(3))
		require.Equal(t, []string{"0", "1", "2"}, k.values)
		require.NoError(t, k.settle(ackOf(0, 2, ackAccept, ackRelease, ackReject)))
		require.Equal(t, "1-1#2 3-3#1", k.take(9))
		require.Equal(t, "1-1#3", k.take(9, ackOf(1, 1, ackRelease), ackOf(3, 3, ackAccept)))
		require.Empty(t, k.take(9, ackOf(1, 1, ackRelease)))
		testenv.Sleep(time.Minute)
		require.Empty(t, k.take(9))
		require.Equal(t, []string{"2", "1"}, valuesOf(poll(t, e.franz(kgo.ConsumeTopics("orders.dlq")), 2)))
	})
}

func TestShareLocksExpireUnlessRenewed(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t).withJobs(2)
		slow, renewing, next := e.taker(), e.taker(), e.taker()
		require.Equal(t, "0-0#1", slow.take(1))
		require.Equal(t, "1-1#1", renewing.take(1))
		for range 6 {
			testenv.Sleep(20 * time.Second)
			require.NoError(t, renewing.settle(ackOf(1, 1, ackRenew)))
		}
		require.Equal(t, "0-0#2", next.take(9))
		require.NoError(t, renewing.settle(ackOf(1, 1, ackAccept)))
		testenv.Sleep(31 * time.Second)
		require.Equal(t, "0-0#3", slow.take(9))
		require.Equal(t, kerr.InvalidRecordState, next.settle(ackOf(0, 0, ackAccept)), "a former holder")
		require.NoError(t, slow.settle(ackOf(0, 0, ackAccept)))
	})
}

// Guarantee: a share group delivers each record until it is accepted or becomes a dead letter.
func TestShareRecordsReturnWhenTheirSessionEnds(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t).withJobs(3, client.MaxAttempts(9))
		k := e.taker()
		require.Equal(t, "0-2#1", k.take(9))
		k.epoch = closingEpoch
		require.NoError(t, k.settle(ackOf(0, 0, ackAccept)))
		e.requireNoMemoryInUse()
		require.Equal(t, "1-2#2", k.take(9))

		other := k.request(0)
		other.ShareSessionEpoch, other.MemberID = openingEpoch, new("other")
		k.ask(other)
		testenv.Sleep(2 * time.Second)
		k.epoch = openingEpoch
		require.Equal(t, "1-2#3", k.take(9))

		require.NoError(t, k.Close())
		testenv.Sleep(2 * time.Second)
		e.requireNoMemoryInUse()
		k = e.taker()
		require.Equal(t, "1-2#4", k.take(9))

		e.gateways[0].restart()
		k.socket = e.socket()
		require.Equal(t, kerr.ShareSessionNotFound, k.settle(ackOf(1, 2, ackAccept)))
		testenv.Sleep(2 * time.Second)
		require.Equal(t, "1-2#5", e.taker().take(9))
	})
}

// Guarantee: a share group delivers each record until it is accepted or becomes a dead letter.
func TestShareLastDeliveryAfterACrashComesAlone(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t).withJobs(2, client.MaxAttempts(2))
		k := e.taker()
		require.Equal(t, "0-1#1", k.take(9))
		require.NoError(t, k.Close())
		testenv.Sleep(2 * time.Second)
		e.publishJobs("2")
		k = e.taker()
		require.Equal(t, "0-0#2", k.take(9))
		require.NoError(t, k.settle(ackOf(0, 0, ackAccept)))
		require.Equal(t, "1-1#2", k.take(9))
		require.Equal(t, "2-2#1", k.take(9, ackOf(1, 1, ackAccept)))
	})
}

func TestInvalidShareRequestsChangeNothing(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t).withJobs(4)
		for name, change := range map[string]func(*kmsg.ShareFetchRequest){
			"no group":    func(q *kmsg.ShareFetchRequest) { q.GroupID = nil },
			"bad group":   func(q *kmsg.ShareFetchRequest) { q.GroupID = new("a\n") },
			"no member":   func(q *kmsg.ShareFetchRequest) { q.MemberID = nil },
			"long member": func(q *kmsg.ShareFetchRequest) { q.MemberID = new(strings.Repeat("m", 37)) },
			"mode":        func(q *kmsg.ShareFetchRequest) { q.ShareAcquireMode = 2 },
			"renewal":     func(q *kmsg.ShareFetchRequest) { q.IsRenewAck = true },
			"partitions": func(q *kmsg.ShareFetchRequest) {
				for n := range int32(protocol.MaxSubscriptions + 1) {
					q.Topics[0].Partitions = append(q.Topics[0].Partitions, kmsg.ShareFetchRequestTopicPartition{Partition: n})
				}
			},
		} {
			k := e.taker()
			q := k.request(1)
			change(q)
			require.Equal(t, "INVALID_REQUEST", k.result(k.ask(q)), name)
		}
		require.Equal(t, "INVALID_REQUEST", e.taker().take(1, ackOf(0, 0, ackAccept)))
		require.Equal(t, kerr.InvalidShareSessionEpoch, e.taker().settle())

		k := e.taker()
		require.Equal(t, "0-2#1", k.take(3))
		for _, bad := range []ackBatch{ackOf(0, 1, ackAccept), ackOf(2, 1, ackAccept), ackOf(1, 1), ackOf(1, 1, 1, 1), ackOf(1, 1, 5), ackOf(1, 1, -1), ackOf(1, 1, ackRenew)} {
			require.Equal(t, "INVALID_REQUEST", k.take(0, ackOf(0, 0, ackAccept), bad), bad)
		}
		require.Equal(t, kerr.InvalidRecordState, k.settle(ackOf(0, math.MaxInt64, ackAccept)))
		k.epoch--
		require.Equal(t, kerr.InvalidShareSessionEpoch, k.settle(ackOf(0, 0, ackAccept)))
		twice := k.request(0, ackOf(0, 2, ackRelease))
		twice.Topics = append(twice.Topics, twice.Topics[0])
		require.Equal(t, "INVALID_REQUEST", k.result(k.ask(twice)))
		require.Equal(t, "0-2#2 3-3#1", k.take(9))
	})
}

func TestShareSessionKeepsTheLocksOfAForgottenPartition(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t).withJobs(2)
		k := e.taker()
		require.Equal(t, "0-0#1", k.take(1))
		q := k.request(1)
		q.ForgottenTopicsData = []kmsg.ShareFetchRequestForgottenTopicsData{{TopicID: k.topic.TopicID, Partitions: []int32{0}}}
		require.Empty(t, k.result(k.ask(q)))
		testenv.Sleep(5 * time.Second)
		require.NoError(t, k.settle(ackOf(0, 0, ackAccept)))
		require.Equal(t, shareSessionSize, e.usedMemory())
	})
}

func TestShareSessionNoticesANewQueueOrTopic(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t).withJobs(1)
		k := e.taker()
		require.Equal(t, "0-0#1", k.take(1))
		require.NoError(t, e.native.DeleteSubscription(t.Context(), "orders", "workers"))
		require.Equal(t, "UNKNOWN_TOPIC_OR_PARTITION", k.take(1))
		e.ensureWorkers()
		require.Equal(t, "INVALID_RECORD_STATE 0-0#1", k.take(1, ackOf(0, 0, ackAccept)))
		require.NoError(t, k.settle(ackOf(0, 0, ackAccept)))

		require.NoError(t, e.connect().ask(t.Context(), protocol.OpTopicDelete, protocol.DeleteForce, "orders", nil, nil))
		e.withJobs(1)
		require.Equal(t, "UNKNOWN_TOPIC_ID", k.take(1))
	})
}

func TestShareFetchFollowsTheSettingsOfTheQueue(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t).withJobs(1)
		k := e.taker()
		require.Equal(t, "0-0#1", k.take(9))
		e.ensureWorkers(client.RetryBackoff(time.Minute, time.Minute), client.Visibility(time.Hour), client.Rate(2, time.Second))
		require.Empty(t, k.take(9, ackOf(0, 0, ackRelease)))
		testenv.Sleep(time.Minute)
		require.Equal(t, "0-0#2", k.take(9))
		require.EqualValues(t, time.Hour.Milliseconds(), k.last.AcquisitionLockTimeoutMillis)

		e.publishJobs(numbers(1, 100, 0)...)
		got := 0
		for began := time.Now(); time.Since(began) < 10*time.Second; got += len(k.values) {
			k.take(99)
		}
		require.InDelta(t, 21, got, 3)
	})
}

func TestShareFetchKeepsTheRateOfEachKey(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1)
		e.ensureWorkers(client.Visibility(time.Hour), client.KeyRate(2, time.Second))
		for range 50 {
			e.publishJobs("a", "b")
		}
		k := e.taker()
		got := 0
		for began := time.Now(); time.Since(began) < 10*time.Second; got += len(k.values) {
			k.take(99)
		}
		require.InDelta(t, 2*21, got, 4)
	})
}

func TestShareFetchTakesPrioritiesAcrossPartitions(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 3)
		e.ensureWorkers(client.StrictLanes())
		e.publishJobs(numbers(0, 30, 0)...)
		urgent := numbers(30, 42, 0)
		for _, v := range urgent {
			e.publish(client.Message{Key: []byte(v), Value: []byte(v), Lane: client.Critical})
		}
		k := e.taker()
		k.take(6)
		require.Len(t, k.values, 6)
		require.Subset(t, urgent, k.values)
		k.take(99)
		require.Len(t, k.values, 36)
	})
}

func TestShareFetchGivesTheKeysOfAFairQueueTurns(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 3)
		e.ensureWorkers(client.Fair())
		for _, key := range numbers(0, 7, 0) {
			e.publishJobs(strings.Fields(strings.Repeat(key+" ", 30))...)
		}
		k, counts := e.taker(), map[string]int{}
		for range 70 {
			k.take(1)
			counts[k.values[0]]++
		}
		for _, key := range numbers(0, 7, 0) {
			require.InDelta(t, 10, counts[key], 2, counts)
		}
	})
}

func TestShareFetchGivesTurnsWhenItsBytesAreTheLimit(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 3)
		e.ensureWorkers(client.Fair())
		for _, key := range numbers(0, 7, 0) {
			e.publishJobs(strings.Fields(strings.Repeat(key+" ", 30))...)
		}
		k, counts := e.taker(), map[string]int{}
		for taken := 0; taken < 70; taken += len(k.values) {
			q := k.request(500)
			q.MaxBytes = 1
			k.send(q)
			require.NotEmpty(t, k.result(k.receive(q)))
			for _, key := range k.values {
				counts[key]++
			}
		}
		for _, key := range numbers(0, 7, 0) {
			require.InDelta(t, 10, counts[key], 4, counts)
		}
	})
}

func TestShareMembersThatDoNotFetchDelayNoOther(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t).withJobs(0)
		for range 16 {
			require.Empty(t, e.taker().take(1))
		}
		k := e.taker()
		q := k.request(1)
		k.send(q)
		synctest.Wait()
		e.publishJobs("0")
		require.Equal(t, "0-0#1", k.result(k.receive(q)))
	})
}

// Guarantee: this limit holds, and does not block the work that frees it.
func TestShareSessionsStayWithinTheBudget(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const limit = 64 << 10
		e := start(t).withJobs(1000)
		e.limitMemory(limit)
		k := e.taker()
		for k.take(1000) != "" {
			require.LessOrEqual(t, e.usedMemory(), limit/2)
		}
		require.Equal(t, "SHARE_SESSION_LIMIT_REACHED", e.taker().take(1))
		testenv.Sleep(2 * time.Minute)
		k.take(0)
		require.Equal(t, shareSessionSize+sharePartitionSize, e.usedMemory(), "expired locks are forgotten")
	})
}

func TestShareRecordsThatDoNotFitCountNoDelivery(t *testing.T) {
	for _, memory := range []int64{64 << 10, DefaultMemory} {
		testenv.Run(t, func(t *testing.T) {
			e := start(t).withJobs(0)
			e.limitMemory(memory)
			e.publishJobs(numbers(0, 5, 100<<10)...)
			k := e.taker()
			for i := range 5 {
				q := k.request(9)
				q.MaxBytes = 1000
				require.Equal(t, fmt.Sprintf("%d-%d#1", i, i), k.result(k.ask(q)))
			}
			require.NoError(t, k.Close())
			e.requireNoMemoryInUse()
		})
	}
}

// Guarantee: a share group delivers each record until it is accepted or becomes a dead letter.
func TestShareLocksSurviveTheirLeader(t *testing.T) {
	for _, fault := range []string{"transfer", "kill", "freeze"} {
		t.Run(fault, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				e := startCluster(t, 1).withJobs(4)
				leader := e.cluster.Nodes[1] // the gateway's own node stays up
				e.cluster.Settle()
				e.cluster.Transfer("orders", 0, leader)
				e.cluster.Settle()
				k := e.taker()
				require.Equal(t, "0-1#1", k.take(2))
				testenv.Sleep(time.Second)
				switch fault {
				case "transfer":
					e.cluster.Transfer("orders", 0, e.cluster.Nodes[2])
				case "kill":
					leader.Kill()
				case "freeze":
					leader.Freeze()
					defer e.cluster.Heal()
				}
				require.NoError(t, k.settle(ackOf(0, 0, ackAccept)))
				require.Equal(t, "2-3#1", k.take(9, ackOf(1, 1, ackAccept)))
			})
		})
	}
}

// acceptAll accepts n records with franz-go.
func acceptAll(t *testing.T, c *kgo.Client, n int) []string {
	values := valuesOf(poll(t, c, n))
	c.MarkAcks(kgo.AckAccept)
	require.NoError(t, c.FlushAcks(t.Context()))
	return values
}

func TestShareConsumerUsesTwoGatewaysAndOutlivesOne(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startCluster(t, 2)
		e.createTopic("orders", 6)
		e.ensureWorkers()
		c := e.franz(kgo.ShareGroup("workers"), kgo.ConsumeTopics("orders"))
		e.publishJobs(numbers(0, 50, 0)...)
		require.ElementsMatch(t, numbers(0, 50, 0), acceptAll(t, c, 50))
		e.gateways[0].kill()
		e.publishJobs(numbers(50, 100, 0)...)
		require.ElementsMatch(t, numbers(50, 100, 0), acceptAll(t, c, 50))
	})
}

func TestShareConsumerHasTheRightsOfItsSCRAMLogin(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startGuarded(t, false)
		e.allowGroup("workers")
		e.ensureWorkers()
		e.publishJobs(numbers(0, 20, 0)...)
		c := e.franz(e.encrypt(), withSCRAM("ann", annsPassword), kgo.ShareGroup("workers"), kgo.ConsumeTopics("orders"))
		require.ElementsMatch(t, numbers(0, 20, 0), acceptAll(t, c, 20))

		e.allow("orders", protocol.RightDescribe)
		e.publishJobs("secret")
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		fetches := c.PollFetches(ctx)
		require.Empty(t, fetches.Records())
		require.ErrorIs(t, fetches.Err(), kerr.TopicAuthorizationFailed)
	})
}

func TestShareSessionReadsMoreThanAnInboxHolds(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const size = 512 << 10
		e := start(t).withJobs(0)
		k := e.taker()
		for i := range native.MaxInbox/size + 2 {
			e.publish(client.Message{Value: make([]byte, size)})
			require.Equal(t, fmt.Sprintf("%d-%d#1", i, i), k.take(1))
		}
	})
}

func TestShareFetchTakesPartsOfACompressedBatch(t *testing.T) {
	for _, codec := range []string{"gzip", "lz4"} {
		testenv.Run(t, func(t *testing.T) {
			e, values := start(t), numbers(0, 5, 200)
			require.NoError(t, e.define("orders", map[string]string{"compression.type": codec}))
			e.ensureWorkers(client.RetryBackoff(0, 0))
			requireStoredAt(t, 0, e.socket().produce(batchWith(values...)))
			k := e.taker()
			require.Equal(t, "0-2#1", k.take(3))
			require.NoError(t, k.settle(ackOf(1, 1, ackRelease)))
			require.Equal(t, "1-1#2 3-3#1", k.take(2))
			require.Equal(t, []string{values[1], values[3]}, k.values)
		})
	}
}
