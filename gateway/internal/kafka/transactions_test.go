package kafka

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

// dialect is one of Kafka's two transaction protocols.
type dialect struct {
	name                  string
	produce, offsets, end int16 // the versions of the requests
}

var (
	explicit = dialect{"before KIP-890", 11, 4, 4}
	implicit = dialect{"KIP-890", 12, 5, 5}
)

// option limits franz-go to the dialect.
func (d dialect) option() kgo.Opt {
	versions := kversion.Stable()
	versions.SetMaxKeyVersion(kmsg.Produce.Int16(), d.produce)
	return kgo.MaxVersions(versions)
}

// inBothDialects runs a test on three nodes with two gateways.
func inBothDialects(t *testing.T, test func(t *testing.T, e *env, d dialect)) {
	for _, d := range soak.Layouts(implicit, explicit) {
		t.Run(d.name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) { test(t, startCluster(t, 2), d) })
		})
	}
}

// rawProducer sends the requests of a transactional producer of orders one by one.
type rawProducer struct {
	dialect
	t        *testing.T
	ask      func(kmsg.Request) kmsg.Response
	id       string
	producer int64
	epoch    int16
	sequence int32 // in partition 0
}

func (e *env) rawProducer(id string, d dialect) *rawProducer {
	p := &rawProducer{dialect: d, t: e.t, ask: e.socket().ask, id: id, producer: -1, epoch: -1}
	require.NoError(e.t, p.init(time.Minute))
	return p
}

func (p *rawProducer) init(timeout time.Duration) error {
	r := p.ask(&kmsg.InitProducerIDRequest{Version: 5, TransactionalID: &p.id, TransactionTimeoutMillis: int32(timeout.Milliseconds()),
		ProducerID: p.producer, ProducerEpoch: p.epoch}).(*kmsg.InitProducerIDResponse)
	if r.ErrorCode == 0 {
		p.producer, p.epoch, p.sequence = r.ProducerID, r.ProducerEpoch, 0
	}
	return kerr.ErrorForCode(r.ErrorCode)
}

// add returns an error for each partition.
func (p *rawProducer) add(names ...partitionName) (errs []error) {
	q := &kmsg.AddPartitionsToTxnRequest{Version: 3, TransactionalID: p.id, ProducerID: p.producer, ProducerEpoch: p.epoch}
	for _, name := range names {
		q.Topics = append(q.Topics, kmsg.AddPartitionsToTxnRequestTopic{Topic: name.topic, Partitions: []int32{name.partition}})
	}
	for _, t := range p.ask(q).(*kmsg.AddPartitionsToTxnResponse).Topics {
		errs = append(errs, kerr.ErrorForCode(t.Partitions[0].ErrorCode))
	}
	return errs
}

func (p *rawProducer) request(values ...string) *kmsg.ProduceRequest {
	b := batchWith(values...)
	b.Attributes, b.ProducerID, b.ProducerEpoch, b.FirstSequence = transactionalBit, p.producer, p.epoch, p.sequence
	q := b.request()
	q.Version, q.TransactionID = p.produce, &p.id
	return q
}

func (p *rawProducer) result(q *kmsg.ProduceRequest) error {
	return kerr.ErrorForCode(p.ask(q).(*kmsg.ProduceResponse).Topics[0].Partitions[0].ErrorCode)
}

// write publishes to partition 0, which it adds if its dialect requires that.
func (p *rawProducer) write(values ...string) {
	p.t.Helper()
	if p.dialect == explicit {
		require.NoError(p.t, p.add(partitionName{"orders", 0})[0])
	}
	require.NoError(p.t, p.result(p.request(values...)))
	p.sequence += int32(len(values))
}

func (p *rawProducer) addOffsets(group string) error {
	q := &kmsg.AddOffsetsToTxnRequest{Version: 4, TransactionalID: p.id, ProducerID: p.producer, ProducerEpoch: p.epoch, Group: group}
	return kerr.ErrorForCode(p.ask(q).(*kmsg.AddOffsetsToTxnResponse).ErrorCode)
}

// offsetRequest commits an offset of the group billing in partition 0.
func (p *rawProducer) offsetRequest(member string, generation int32, offset int64) *kmsg.TxnOffsetCommitRequest {
	return &kmsg.TxnOffsetCommitRequest{Version: p.offsets, TransactionalID: p.id, ProducerID: p.producer, ProducerEpoch: p.epoch,
		Group: "billing", MemberID: member, Generation: generation, Topics: []kmsg.TxnOffsetCommitRequestTopic{{Topic: "orders",
			Partitions: []kmsg.TxnOffsetCommitRequestTopicPartition{{Offset: offset, Metadata: new("text")}}}}}
}

func (p *rawProducer) holdWith(q *kmsg.TxnOffsetCommitRequest) error {
	return kerr.ErrorForCode(p.ask(q).(*kmsg.TxnOffsetCommitResponse).Topics[0].Partitions[0].ErrorCode)
}

func (p *rawProducer) hold(member string, generation int32, offset int64) error {
	if p.dialect == explicit {
		if err := p.addOffsets("billing"); err != nil {
			return err
		}
	}
	return p.holdWith(p.offsetRequest(member, generation, offset))
}

func (p *rawProducer) finish(commit bool) error {
	q := &kmsg.EndTxnRequest{Version: p.end, TransactionalID: p.id, ProducerID: p.producer, ProducerEpoch: p.epoch, Commit: commit}
	r := p.ask(q).(*kmsg.EndTxnResponse)
	if r.ErrorCode == 0 && p.dialect == implicit {
		p.producer, p.epoch, p.sequence = r.ProducerID, r.ProducerEpoch, 0
	}
	return kerr.ErrorForCode(r.ErrorCode)
}

// settled returns the committed values of orders, once the partitions have the outcomes.
func (e *env) settled() []string {
	testenv.Sleep(time.Second)
	return e.stored()
}

// offsetOfBilling returns the group's offset in partition 0 with its metadata, or the error.
func (e *env) offsetOfBilling(stable bool) string {
	testenv.Sleep(time.Second)
	q := &kmsg.OffsetFetchRequest{Version: 7, Group: "billing", RequireStable: stable,
		Topics: []kmsg.OffsetFetchRequestTopic{{Topic: "orders", Partitions: []int32{0}}}}
	r := e.socket().ask(q).(*kmsg.OffsetFetchResponse)
	require.Zero(e.t, r.ErrorCode)
	p := r.Topics[0].Partitions[0]
	if p.ErrorCode != 0 {
		return kerr.TypedErrorForCode(p.ErrorCode).Message
	}
	return strings.TrimSpace(fmt.Sprint(p.Offset, " ", *p.Metadata))
}

func TestTransactionsOfFranzCommitAndAbortAcrossFailures(t *testing.T) {
	inBothDialects(t, func(t *testing.T, e *env, d dialect) {
		e.createTopic("orders", 4)
		p := e.franz(d.option(), kgo.TransactionalID("shop"), kgo.TransactionTimeout(5*time.Minute), kgo.RecordPartitioner(kgo.ManualPartitioner()),
			kgo.ProducerBatchCompression(kgo.NoCompression()), kgo.AlwaysRetryEOF())
		killLeader := func(topic string, partition uint32) func() {
			return func() {
				node := e.cluster.Leader(topic, partition)
				node.Kill()
				testenv.Sleep(100 * time.Millisecond)
				node.Start()
			}
		}
		faults := []func(){func() {}, e.gateways[0].restart, e.gateways[1].restart, killLeader("orders", 0), e.failOver}
		var all, committed []string
		for i := range 2 * len(faults) {
			require.NoError(t, p.BeginTransaction())
			var sent []string
			for partition := range int32(4) {
				value := fmt.Sprint(i, "/", partition, strings.Repeat(" ", int(partition)*minUnchanged/2)) // both forms of a batch
				require.NoError(t, p.ProduceSync(t.Context(), &kgo.Record{Topic: "orders", Partition: partition % 3, Value: []byte(value)}).FirstErr())
				if sent = append(sent, value); partition == 1 {
					faults[i/2]()
				}
			}
			commit := i%2 == 0
			require.NoError(t, p.EndTransaction(t.Context(), kgo.TransactionEndTry(commit)))
			if all = append(all, sent...); commit {
				committed = append(committed, sent...)
			}
		}
		_, epoch, err := p.ProducerID(t.Context())
		require.NoError(t, err)
		require.Equal(t, d == implicit, int(epoch) >= 2*len(faults), "only KIP-890 gives each transaction an epoch")
		require.NotZero(t, e.gateways[0].counters.batches[unchanged].Load()+e.gateways[1].counters.batches[unchanged].Load())

		require.ElementsMatch(t, committed, e.settled())
		reader := e.franz(kgo.ConsumeTopics("orders"), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
		require.ElementsMatch(t, committed, valuesOf(poll(t, reader, len(committed))))
		require.ElementsMatch(t, all, valuesOf(poll(t, e.franz(kgo.ConsumeTopics("orders")), len(all))))
	})
}

func TestATransactionIsFencedByItsSuccessorAndByItsTimeout(t *testing.T) {
	inBothDialects(t, func(t *testing.T, e *env, d dialect) {
		e.createTopic("orders", 1)
		logged := e.recordLog()
		requireFenced := func(p *rawProducer) {
			t.Helper()
			testenv.Sleep(time.Second)
			require.Equal(t, kerr.InvalidProducerEpoch, p.result(p.request("late")))
			require.Equal(t, kerr.ProducerFenced, p.add(partitionName{"orders", 0})[0])
			require.Equal(t, kerr.ProducerFenced, p.addOffsets("billing"))
			require.Equal(t, kerr.InvalidProducerEpoch, p.holdWith(p.offsetRequest("", -1, 0)))
			require.Equal(t, kerr.ProducerFenced, p.finish(true))
			old := p.ask(&kmsg.EndTxnRequest{Version: 1, TransactionalID: p.id, ProducerID: p.producer, ProducerEpoch: p.epoch, Commit: true})
			require.Equal(t, kerr.InvalidProducerEpoch.Code, old.(*kmsg.EndTxnResponse).ErrorCode)
		}
		zombie := e.rawProducer("shop", d)
		require.Zero(t, zombie.epoch)
		zombie.write("zombie")
		p := e.rawProducer("shop", d)
		requireFenced(zombie)
		require.Equal(t, kerr.ProducerFenced, zombie.init(time.Minute))

		p.write("slow")
		testenv.Sleep(2 * time.Minute)
		requireFenced(p)
		require.NotZero(t, logged("after its timeout of 1m0s"))
		require.NoError(t, p.init(time.Minute), "KIP-360")
		p.write("kept")
		require.NoError(t, p.finish(true))
		require.Equal(t, []string{"kept"}, e.settled())
	})
}

func TestLateAndRepeatedRequestsLeaveOtherTransactionsAlone(t *testing.T) {
	inBothDialects(t, func(t *testing.T, e *env, d dialect) {
		e.createTopic("orders", 1)
		p := e.rawProducer("shop", d)
		require.Equal(t, kerr.InvalidTxnState, p.finish(true))
		first := p.request("a")
		p.write("a")
		require.NoError(t, p.result(first), "a duplicate")
		late := *p
		require.NoError(t, p.finish(true))
		repeat := late
		require.NoError(t, repeat.finish(true))
		require.Equal(t, p.epoch, repeat.epoch)
		require.Equal(t, kerr.InvalidTxnState, late.finish(false))

		testenv.Sleep(time.Second)
		refusals := map[dialect][]error{
			explicit: {kerr.TransactionAbortable, kerr.TransactionAbortable},
			implicit: {kerr.InvalidProducerEpoch, kerr.InvalidProducerEpoch},
		}
		require.Equal(t, refusals[d], []error{late.result(late.request("late")), late.holdWith(late.offsetRequest("", -1, 1))})
		p.write("b")
		if d == implicit {
			require.Equal(t, kerr.ProducerFenced, late.finish(true))
		}
		require.NoError(t, p.finish(false))
		require.Equal(t, []string{"a"}, e.settled())
	})
}

func TestEndTxnWithoutItsOwnEpochIsBoundToOneTransaction(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1)
		p, b := e.rawProducer("shop", explicit), e.connect()
		for range 2 { // before the first transaction, and after it
			serial, err := b.latestSerial(t.Context(), p.id)
			require.NoError(t, err)
			p.write("a")
			delayed := &txn.EndRequest{Producer: txnProducer(p.producer, p.epoch), Commit: true, Serial: serial}
			require.ErrorIs(t, b.coordinate(t.Context(), protocol.OpTxnEnd, p.id, delayed, nil), protocol.TransactionState)
			require.NoError(t, p.finish(false))
		}
		e.broker.Fail("TXN_DESCRIBE", 1, protocol.Timeout)
		require.Equal(t, kerr.NotCoordinator, p.finish(false), "it is not sent without its serial")
	})
}

// A stalled gateway finds a request and the end of its connection together. The client has moved on by then.
func TestARequestThatItsClientHasAbandonedIsDropped(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startCluster(t, 1, clustertest.Options{Latency: func() time.Duration { return time.Millisecond }})
		e.createTopic("orders", 1)
		p := e.rawProducer("shop", explicit)
		abandon := func(q kmsg.Request) {
			s := e.socket()
			s.send(q)
			s.send(kmsg.NewPtrMetadataRequest()) // it must not hide the end
			require.NoError(t, s.Close())
			testenv.Sleep(time.Second)
		}
		abandon(&kmsg.AddPartitionsToTxnRequest{Version: 3, TransactionalID: p.id, ProducerID: p.producer, ProducerEpoch: p.epoch,
			Topics: []kmsg.AddPartitionsToTxnRequestTopic{{Topic: "orders", Partitions: []int32{0}}}})
		abandon(&kmsg.AddOffsetsToTxnRequest{Version: 4, TransactionalID: p.id, ProducerID: p.producer, ProducerEpoch: p.epoch, Group: "billing"})
		require.Equal(t, "Empty", e.describeTransaction(p.id).State)

		p.write("a")
		abandon(p.offsetRequest("", -1, 1))
		abandon(&kmsg.EndTxnRequest{Version: p.end, TransactionalID: p.id, ProducerID: p.producer, ProducerEpoch: p.epoch})
		abandon(&kmsg.InitProducerIDRequest{Version: 5, TransactionalID: &p.id, TransactionTimeoutMillis: 60_000, ProducerID: -1, ProducerEpoch: -1})
		p.write("b")
		require.NoError(t, p.finish(true))
		require.Equal(t, []string{"a", "b"}, e.settled())
		require.Equal(t, "-1", e.offsetOfBilling(true))
	})
}

func TestAFailureThatMayLastIsLogged(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		logged := e.recordLog()
		p := e.rawProducer("shop", implicit)
		for code, lines := range map[protocol.Code]int{protocol.NoSpace: 1, protocol.Throttled: 1, protocol.UnknownOutcome: 0} {
			testenv.Sleep(warningInterval)
			before := logged("transactional_id=shop")
			e.broker.Fail("TXN_END", 1, code)
			require.Equal(t, kerr.NotCoordinator, p.finish(false))
			require.Equal(t, before+lines, logged("transactional_id=shop"), code)
		}
	})
}

func TestAnOffsetThatNeedsNoRecordStillOpensTheTransaction(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1)
		p := e.rawProducer("shop", implicit)
		require.NoError(t, p.hold("", -1, -1))
		require.NoError(t, p.finish(true))
		e.rawProducer("shop", implicit)
		require.Equal(t, kerr.InvalidProducerEpoch, p.hold("", -1, -1))
	})
}

func TestUnknownOutcomesOfATransactionAreRetriable(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1)
		p := e.rawProducer("shop", implicit)
		for _, code := range []protocol.Code{protocol.UnknownOutcome, protocol.Internal, protocol.NoSpace, protocol.Throttled} {
			for verb, send := range map[string]func() error{
				"TXN_INIT":    func() error { return p.init(time.Minute) },
				"TXN_ADD":     func() error { return p.add(partitionName{"orders", 0})[0] },
				"TXN_OFFSETS": func() error { return p.hold("", -1, 0) },
				"TXN_END":     func() error { return p.finish(true) },
			} {
				e.broker.Fail(verb, 1, code)
				require.Equal(t, kerr.NotCoordinator, send(), "%s after %s", verb, code)
			}
		}
		e.broker.Fail("TXN_ADD", 1<<30, protocol.UnknownOutcome)
		require.Equal(t, kerr.RequestTimedOut, p.result(p.request("a")))
		e.broker.Fail("TXN_ADD", 3, protocol.UnknownOutcome)
		p.write("a")
		require.NoError(t, p.finish(true))
		require.Equal(t, []string{"a"}, e.settled())
	})
}

func TestAPartitionIsAddedBeforeItsFirstBatchOfAnEpoch(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1)
		p := e.rawProducer("shop", implicit)
		p.write("a")
		require.NoError(t, p.finish(true))
		e.broker.Fail("OPEN", 1<<30, protocol.Internal) // a refused batch would make the writer open its partition again
		p.write("b")
		p.write("c")
	})
}

func TestInvalidTransactionalRequestsAreRefused(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1)
		p := e.rawProducer("shop", explicit)
		require.Equal(t, kerr.InvalidTransactionTimeout, p.init(0))
		require.Equal(t, kerr.InvalidTransactionTimeout, p.init(time.Hour+time.Millisecond))
		for _, invalid := range []rawProducer{{id: "shop", producer: -1}, {id: "shop"}} {
			invalid.ask = p.ask
			require.Equal(t, kerr.InvalidRequest, invalid.init(time.Minute))
		}
		long := rawProducer{ask: p.ask, id: strings.Repeat("x", 256), producer: -1, epoch: -1}
		require.Equal(t, kerr.TransactionalIDAuthorizationFailed, long.init(time.Minute), "librdkafka repeats after other errors")
		unknown := *p
		unknown.id = "unknown"
		require.Equal(t, kerr.InvalidProducerIDMapping, unknown.finish(true))

		require.Equal(t, []error{kerr.OperationNotAttempted, kerr.UnknownTopicOrPartition, kerr.UnknownTopicOrPartition, kerr.UnknownTopicOrPartition},
			p.add(partitionName{"orders", 0}, partitionName{"orders", 1}, partitionName{"missing", 0}, partitionName{txn.Topic, 0}))
		require.Equal(t, kerr.TransactionAbortable, p.result(p.request("not added")))
		older := p.request("not added")
		older.Version = produceAbortableVersion - 1
		require.Equal(t, kerr.InvalidTxnState, p.result(older))

		require.NoError(t, p.add(partitionName{"orders", 0})[0])
		q := p.request("without an ID")
		q.TransactionID = nil
		require.Equal(t, kerr.TransactionalIDAuthorizationFailed, p.result(q))
		require.NoError(t, p.finish(true))
		require.Empty(t, e.settled())
	})
}

func TestATransactionTakesMorePartitionsAndOffsetsThanOneNativeRequest(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const partitions = txn.MaxItems + 10
		e := start(t)
		e.createTopic("orders", partitions)
		p := e.rawProducer("shop", explicit)
		q := p.offsetRequest("", -1, 0)
		var names []partitionName
		for n := range int32(partitions) {
			names = append(names, partitionName{"orders", n})
			metadata := ""
			if n >= partitions-3 {
				metadata = strings.Repeat("x", 30_000)
			}
			q.Topics[0].Partitions = append(q.Topics[0].Partitions, kmsg.TxnOffsetCommitRequestTopicPartition{Partition: n, Metadata: &metadata})
		}
		require.Equal(t, make([]error, partitions), p.add(names...))
		require.Len(t, e.describeTransaction("shop").Topics[0].Partitions, partitions)
		require.NoError(t, p.holdWith(q))
		require.NoError(t, p.finish(true))
		require.Equal(t, "0", e.offsetOfBilling(true), "the last offset of a partition counts")
		last, err := e.native.Committed(t.Context(), "billing", "orders", partitions-1)
		require.NoError(t, err)
		require.Zero(t, last[0].Committed)
	})
}

// groupKinds are the three ways in which a member is fenced.
var groupKinds = map[string]kgo.Opt{
	"standard assignor": kgo.Balancers(kgo.CooperativeStickyBalancer()),
	"custom assignor":   kgo.Balancers(renamed{kgo.RangeBalancer()}),
	"consumer protocol": kgo.ServerSideBalancer(),
}

func TestOnlyTheCurrentMemberAddsOffsetsToATransaction(t *testing.T) {
	for kind, option := range groupKinds {
		t.Run(kind, func(t *testing.T) {
			inBothDialects(t, func(t *testing.T, e *env, d dialect) {
				e.createTopic("orders", 1)
				e.publishJobs("a", "b", "c", "d")
				join := func() *kgo.Client {
					return e.franz(option, kgo.ConsumerGroup("billing"), kgo.ConsumeTopics("orders"), kgo.DisableAutoCommit())
				}
				first := join()
				poll(t, first, 4)
				member, generation := first.GroupMetadata()
				p := e.rawProducer("shop", d)
				for _, g := range e.gateways { // only one has the member
					p.ask = e.socketTo(g).ask
					require.Equal(t, kerr.IllegalGeneration, p.hold(member, generation+2, 1))
					require.NoError(t, p.hold(member, generation, 3))
				}
				require.Equal(t, "-1", e.offsetOfBilling(false))
				require.Equal(t, "UNSTABLE_OFFSET_COMMIT", e.offsetOfBilling(true))
				require.NoError(t, p.finish(false))
				require.Equal(t, "-1", e.offsetOfBilling(true))

				// The successor waits for the transaction of a member that has left.
				require.NoError(t, p.hold(member, generation, 2))
				first.Close()
				second := join()
				testenv.Sleep(10 * time.Second)
				require.NoError(t, p.finish(true))
				require.Equal(t, []string{"c", "d"}, valuesOf(poll(t, second, 2)))
				require.Equal(t, "2 text", e.offsetOfBilling(true))

				require.Equal(t, kerr.UnknownMemberID, p.hold(member, generation, 1))
				require.NoError(t, p.hold("", -1, 4), "an old client cannot name its member")
				require.NoError(t, p.finish(true))
				require.Equal(t, "4 text", e.offsetOfBilling(true))
			})
		})
	}
}

// A member that joins again reads from the committed offset, so it would process these messages a second time.
func TestOffsetFromBeforeARejoinIsRefused(t *testing.T) {
	// Each returns a function that joins, and tells the member's ID and generation once it has the partition.
	for kind, member := range map[string]func(*team) func() (string, int32){
		"standard assignor": func(g *team) func() (string, int32) {
			q := joinRequest(g.name, nil, "orders")
			return func() (string, int32) {
				r := g.socket().ask(q).(*kmsg.JoinGroupResponse)
				require.Zero(g.t, r.ErrorCode)
				q.MemberID = r.MemberID
				return r.MemberID, r.Generation
			}
		},
		"consumer protocol": func(g *team) func() (string, int32) {
			m := g.raw("a")
			return func() (string, int32) {
				m.epoch = epochJoin
				require.Equal(g.t, []int32{0}, m.receives())
				return m.id, m.epoch
			}
		},
	} {
		t.Run(kind, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				g := start(t).team("billing", 1)
				g.publish()
				join, p := member(g), g.rawProducer("shop", implicit)
				_, current := join()
				for _, restarts := range []bool{false, true} {
					if restarts {
						g.gateways[0].restart()
					}
					former := current
					var id string
					id, current = join()
					for _, gateway := range g.gateways { // only one has the member
						p.ask = g.socketTo(gateway).ask
						require.Equal(t, kerr.IllegalGeneration, p.hold(id, former, 1))
						require.NoError(t, p.hold(id, current, 1))
						require.NoError(t, p.finish(false))
					}
				}
			})
		})
	}
}

// The coordinator admits an offset, and is replaced while it cannot reach the partition.
func TestAFormerCoordinatorDoesNotConfirmAnOffset(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startCluster(t, 3)
		e.createTopic("orders", 1)
		e.publishJobs("a", "b")
		p := e.rawProducer("shop", implicit)
		former, partition, next := e.cluster.Nodes[0], e.cluster.Nodes[1], e.cluster.Nodes[2]
		lead := func(topic string, n uint32, node *clustertest.Node) {
			if e.cluster.Leader(topic, n) != node {
				e.cluster.Transfer(topic, n, node)
			}
			e.cluster.Await("the transfer", func() bool { return e.cluster.Leader(topic, n) == node })
		}
		lead("", 0, former)
		lead("orders", 0, partition)
		join := func() *kgo.Client {
			return e.franz(groupKinds["custom assignor"], kgo.ConsumerGroup("billing"), kgo.ConsumeTopics("orders"), kgo.DisableAutoCommit())
		}
		first := join()
		poll(t, first, 2)
		member, generation := first.GroupMetadata()

		s, q := e.socket(), p.offsetRequest(member, generation, 2)
		s.ask(kmsg.NewPtrMetadataRequest())
		e.cluster.Cut(former, partition)
		s.send(q)
		synctest.Wait()
		lead("", 0, next)
		e.cluster.Heal()
		r := s.receive(q).(*kmsg.TxnOffsetCommitResponse)
		require.Equal(t, kerr.NotCoordinator, kerr.ErrorForCode(r.Topics[0].Partitions[0].ErrorCode))
		require.Equal(t, "UNSTABLE_OFFSET_COMMIT", e.offsetOfBilling(true), "it has arrived")
		require.NoError(t, p.holdWith(q), "the new coordinator still has the member")
	})
}

func TestAProducerThatMayNotReadItsInputIsToldSo(t *testing.T) {
	for _, kind := range []string{"standard assignor", "consumer protocol"} {
		testenv.Run(t, func(t *testing.T) {
			g := startGuarded(t, false)
			g.publish(client.Message{})
			g.allowGroup("billing")
			rule := access.Rule{Name: "ann", Resource: access.ResourceTransaction, Pattern: "shop", Rights: access.RightsOf(protocol.RightDescribe, protocol.RightWrite)}
			require.NoError(t, g.native.PutRule(t.Context(), rule))
			g.allow("orders", protocol.RightDescribe)
			_, err := g.native.PutUser(t.Context(), "root", access.UserChange{Password: new("root's password")})
			require.NoError(t, err)
			g.cluster.Settle()
			consumer := g.franz(withSCRAM("root", "root's password"), groupKinds[kind], kgo.ConsumerGroup("billing"), kgo.ConsumeTopics("orders"), kgo.DisableAutoCommit())
			poll(t, consumer, 1)
			member, generation := consumer.GroupMetadata()
			p := g.rawProducerOfAnn(implicit)
			require.NoError(t, p.init(time.Minute))
			require.Equal(t, kerr.TopicAuthorizationFailed, p.hold(member, generation, 0))
			g.allow("orders", protocol.RightDescribe, protocol.RightRead)
			require.NoError(t, p.hold(member, generation, 0))
		})
	}
}

// rawProducerOfAnn returns a producer that has no ID yet.
func (g *guarded) rawProducerOfAnn(d dialect) *rawProducer {
	seed := g.franz(withSCRAM("ann", annsPassword), d.option()).SeedBrokers()[0]
	return &rawProducer{dialect: d, t: g.t, id: "shop", producer: -1, epoch: -1, ask: func(q kmsg.Request) kmsg.Response {
		r, err := seed.Request(g.t.Context(), q)
		require.NoError(g.t, err)
		return r
	}}
}

func TestATransactionNeverDropsTheOffsetOfAnotherMembersPartition(t *testing.T) {
	for _, kind := range []string{"standard assignor", "consumer protocol"} {
		testenv.Run(t, func(t *testing.T) {
			g := start(t).team("billing", 2)
			members := map[string]*kgo.Client{}
			for _, name := range []string{"a", "b"} {
				members[name] = g.join(name, groupKinds[kind], kgo.DisableAutoCommit())
			}
			g.awaitShares(map[string]int{"a": 1, "b": 1})
			testenv.Sleep(10 * time.Second)
			p := g.rawProducer("shop", implicit)
			foreign, generation := members[g.holders[1]].GroupMetadata()
			require.Equal(t, kerr.IllegalGeneration, p.hold(foreign, generation, 0))

			// The gateway has not heard of the seek yet, so the partition itself refuses the owner's epoch.
			owner, generation := members[g.holders[0]].GroupMetadata()
			require.NoError(t, p.hold(owner, generation, 0))
			_, err := g.native.SeekGroup(t.Context(), g.name, "orders", []protocol.OffsetsItem{{Position: protocol.Start}}, false)
			require.NoError(t, err)
			require.Equal(t, kerr.IllegalGeneration, p.hold(owner, generation, 0))
		})
	}
}

// Two sessions copy a topic while one of them is replaced and the servers fail.
func TestTransactSessionsCopyEachRecordOnce(t *testing.T) {
	for kind, option := range groupKinds {
		t.Run(kind, func(t *testing.T) {
			inBothDialects(t, func(t *testing.T, e *env, d dialect) {
				const records = 120
				e.createTopic("input", 3)
				e.createTopic("orders", 2)
				writer := e.franz(kgo.RecordPartitioner(kgo.ManualPartitioner()))
				for i, value := range numbers(0, records, 0) {
					writer.Produce(t.Context(), &kgo.Record{Topic: "input", Partition: int32(i % 3), Value: []byte(value)}, nil)
				}
				require.NoError(t, writer.Flush(t.Context()))
				run := func(id string) (stop func()) {
					s, err := kgo.NewGroupTransactSession(e.franzOptions(d.option(), option, kgo.TransactionalID(id), kgo.AlwaysRetryEOF(),
						kgo.ConsumerGroup("billing"), kgo.ConsumeTopics("input"), kgo.FetchIsolationLevel(kgo.ReadCommitted()))...)
					require.NoError(t, err)
					ctx, cancel := context.WithCancel(t.Context())
					done := make(chan struct{})
					go func() {
						defer close(done)
						copyRecords(t, ctx, s)
					}()
					return func() {
						cancel()
						<-done
						s.Close()
					}
				}
				defer run("a")()
				stop := run("b")
				for _, fail := range []func(){e.gateways[0].restart, stop, e.failOver, e.gateways[1].restart} {
					testenv.Sleep(3 * time.Second)
					fail()
				}
				defer run("b")()
				for waited := 0; len(e.settled()) < records; waited++ {
					require.Less(t, waited, 300)
				}
				testenv.Sleep(5 * time.Second)
				require.ElementsMatch(t, numbers(0, records, 0), e.stored())
			})
		})
	}
}

// copyRecords aborts every fourth transaction, and leaves the last one open.
func copyRecords(t *testing.T, ctx context.Context, s *kgo.GroupTransactSession) {
	for i := 0; ; i++ {
		records := s.PollRecords(ctx, 5).Records()
		if ctx.Err() != nil {
			return
		}
		err := s.Begin()
		for _, r := range records {
			if err == nil {
				err = s.ProduceSync(ctx, &kgo.Record{Topic: "orders", Key: r.Value, Value: r.Value}).FirstErr()
			}
		}
		time.Sleep(500 * time.Millisecond)
		if err == nil && ctx.Err() == nil {
			_, err = s.End(t.Context(), i%4 != 3)
		}
		if err != nil && ctx.Err() == nil {
			t.Error(err)
			return
		}
	}
}

func TestShareGroupsGetOnlyCommittedRecords(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t).withJobs(0)
		p := e.rawProducer("shop", implicit)
		for i, commit := range []bool{false, true, false, true} {
			p.write(fmt.Sprint(i))
			require.NoError(t, p.finish(commit))
		}
		p.write("open")
		require.Equal(t, []string{"1", "3"}, acceptAll(t, e.franz(kgo.ShareGroup("workers"), kgo.ConsumeTopics("orders")), 2))
	})
}

func TestAShareGroupThatIsResetIntoAnOpenTransactionGetsNoAbortedRecord(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t).withJobs(0)
		p := e.rawProducer("shop", implicit)
		p.write("a", "b")
		reset := &kmsg.AlterShareGroupOffsetsRequest{GroupID: "workers", Topics: []kmsg.AlterShareGroupOffsetsRequestTopic{{Topic: "orders",
			Partitions: []kmsg.AlterShareGroupOffsetsRequestTopicPartition{{StartOffset: 1}}}}}
		r := e.socket().ask(reset).(*kmsg.AlterShareGroupOffsetsResponse)
		require.Equal(t, [2]int16{}, [2]int16{r.ErrorCode, r.Topics[0].Partitions[0].ErrorCode})
		p.write("c")
		require.NoError(t, p.finish(false))
		e.publishJobs("d")
		require.Equal(t, []string{"d"}, acceptAll(t, e.franz(kgo.ShareGroup("workers"), kgo.ConsumeTopics("orders")), 1))
	})
}

func TestTransactionsNameTheRightThatIsMissing(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		g, login := startGuarded(t, false), withSCRAM("ann", annsPassword)
		g.createTopic("secret", 1)
		allowID := func(rights ...protocol.Right) {
			rule := access.Rule{Name: "ann", Resource: access.ResourceTransaction, Pattern: "shop", Rights: access.RightsOf(rights...)}
			require.NoError(t, g.native.PutRule(t.Context(), rule))
			g.cluster.Settle()
		}
		require.ErrorIs(t, g.franz(login, kgo.TransactionalID("shop")).BeginTransaction(), kerr.TransactionalIDAuthorizationFailed)

		p := g.rawProducerOfAnn(explicit)
		allowID(protocol.RightDescribe)
		require.Equal(t, kerr.TransactionalIDAuthorizationFailed, p.init(time.Minute))
		allowID(protocol.RightDescribe, protocol.RightWrite)
		require.NoError(t, p.init(time.Minute))
		require.Equal(t, []error{kerr.OperationNotAttempted, kerr.TopicAuthorizationFailed}, p.add(partitionName{"orders", 0}, partitionName{"secret", 0}))
		p.write("a")
		require.Equal(t, kerr.GroupAuthorizationFailed, p.addOffsets("billing"))
		require.Equal(t, kerr.GroupAuthorizationFailed, p.holdWith(p.offsetRequest("", -1, 0)))

		// A login with SCRAM is forwarded, and so are its deliveries.
		g.allowGroup("billing")
		consumer := g.franz(login, groupKinds["custom assignor"], kgo.ConsumerGroup("billing"), kgo.ConsumeTopics("orders"), kgo.DisableAutoCommit())
		poll(t, consumer, 1)
		member, generation := consumer.GroupMetadata()
		callers := []*kmsg.TxnOffsetCommitRequest{p.offsetRequest("", -1, 0), p.offsetRequest(member, generation, 0)}
		for _, q := range callers {
			require.NoError(t, p.holdWith(q))
			q.Topics[0].Topic = "secret"
			require.Equal(t, kerr.TopicAuthorizationFailed, p.holdWith(q))
			q.Topics[0].Topic = "orders"
		}
		require.Equal(t, kerr.ClusterAuthorizationFailed, p.abortAsOperator(), "it needs the right delete")

		other, err := g.native.NewTransactionalProducer(t.Context(), "other")
		require.NoError(t, err)
		defer other.Close(t.Context())
		tx, err := other.Begin(t.Context())
		require.NoError(t, err)
		_, err = tx.Send(t.Context(), client.Message{Topic: "orders"})
		require.NoError(t, err)
		status, err := g.native.DescribeTransaction(t.Context(), "other")
		require.NoError(t, err)
		p = g.rawProducerOfAnn(implicit) // with KIP-890, no other request checks the right first
		for _, q := range callers {
			q.TransactionalID, q.ProducerID, q.ProducerEpoch = "other", int64(status.ProducerID), int16(status.Epoch)
			require.Equal(t, kerr.TransactionalIDAuthorizationFailed, p.holdWith(q))
		}
		require.Equal(t, []string{"shop Ongoing"}, listed(p.ask(kmsg.NewPtrListTransactionsRequest())))
	})
}
