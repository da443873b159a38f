package server_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	core "github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/rpc"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

// txnSite is a broker or a cluster with one partition of topic t. The test acts as the coordinator of transactions, and
// runs maintenance itself.
type txnSite struct {
	*testing.T
	cluster *clustertest.Cluster
	client  *client.Client
	peer    *peer // connected to the leader
	handle  uint32

	serial    uint64
	sequences map[txn.Producer]uint32

	blocksCopies  sync.Map    // the nodes that cannot copy a rewritten segment
	allowsOneCopy atomic.Bool // lets one of them copy the next segment
}

var alice, bob = txn.Producer{ID: 1}, txn.Producer{ID: 2}

func onTxnSite(t *testing.T, nodes int, test func(s *txnSite), topic ...client.TopicOption) {
	testenv.Run(t, func(t *testing.T) {
		s := startTxnSite(t, clustertest.Options{Nodes: nodes})
		_, err := s.client.EnsureTopic(t.Context(), "t", topic...)
		require.NoError(t, err)
		s.reconnect()
		test(s)
	})
}

func startTxnSite(t *testing.T, o clustertest.Options) *txnSite {
	s := &txnSite{T: t, sequences: map[txn.Producer]uint32{}}
	o.Standalone = o.Nodes == 1
	o.Broker = func(o *broker.Options) { o.Upkeep, o.CheckpointBytes = -1, 64 } // which keeps 4 aborted ranges
	o.Fault = func(n *clustertest.Node, op vfs.Op) error {
		copiesSegment := strings.Contains(op.Name, "incoming/") && !strings.Contains(op.Name, ".state")
		if _, blocked := s.blocksCopies.Load(n); blocked && copiesSegment && op.Kind == vfs.OpCreate && !s.allowsOneCopy.Swap(false) {
			return syscall.EMFILE
		}
		return nil
	}
	if o.Standalone {
		s.cluster = clustertest.New(t, o)
		s.cluster.NewNode().Start()
	} else {
		s.cluster = clustertest.Start(t, o)
	}
	s.client = s.cluster.Client()
	return s
}

// onEachTxnSite runs a test on a standalone broker and on three nodes.
func onEachTxnSite(t *testing.T, test func(s *txnSite), topic ...client.TopicOption) {
	for _, nodes := range soak.Layouts(1, 3) {
		t.Run(fmt.Sprint(nodes, " nodes"), func(t *testing.T) { onTxnSite(t, nodes, test, topic...) })
	}
}

func (s *txnSite) leader() *clustertest.Node {
	if len(s.cluster.Nodes) == 1 {
		return s.cluster.Nodes[0]
	}
	return s.cluster.Leader("t", 0)
}

func (s *txnSite) part() (part *core.Core) {
	s.cluster.Await("the partition", func() bool {
		topic, err := s.leader().Broker.Topic("t")
		require.NoError(s, err)
		part = topic.Partitions()[0].Core
		return part.PartLog().Unavailable() == nil
	})
	return part
}

func (s *txnSite) connect(n *clustertest.Node) (p *peer, handle uint32) {
	p = joinNode(s.T, n)
	require.NoError(s, p.nc.SetDeadline(time.Now().Add(24*time.Hour)))
	return p, p.open("t", 0).Handle
}

func (s *txnSite) reconnect() {
	s.part()
	s.peer, s.handle = s.connect(s.leader())
}

// crash kills the leader and starts it again.
func (s *txnSite) crash() {
	n := s.leader()
	n.Kill()
	if len(s.cluster.Nodes) > 1 {
		s.part()
	}
	n.Start()
	s.reconnect()
}

// maintain runs a round of maintenance and the compactions that it asks for.
func (s *txnSite) maintain() {
	b := s.leader().Broker
	b.Tend(s.Context())
	testenv.Sleep(3 * time.Second)
	s.reconnect() // the idle connection may have been closed
}

func (s *txnSite) deliver(markers ...protocol.Frame) *txn.Delivery {
	d := &txn.Delivery{Source: txn.Source{Topic: 99}}
	for _, f := range markers {
		s.serial++
		d.Parcels = append(d.Parcels, txn.Parcel{Serial: s.serial, Frames: f})
	}
	require.NoError(s, s.part().Transactions().Receive(s.Context(), d))
	return d
}

func beginOf(p txn.Producer) protocol.Frame {
	return (&txn.Begin{Producer: p, Owner: fmt.Sprint("owner-", p.ID)}).Frame()
}

func endOf(p txn.Producer, commit bool) protocol.Frame {
	return (&txn.End{Producer: p, Commit: commit, NextEpoch: p.Epoch}).Frame()
}

func (s *txnSite) begin(p txn.Producer)  { s.deliver(beginOf(p)) }
func (s *txnSite) commit(p txn.Producer) { s.deliver(endOf(p, true)) }
func (s *txnSite) abort(p txn.Producer)  { s.deliver(endOf(p, false)) }

// batchOf returns the producer's next batch. The key of each message is the first byte of its value.
func (s *txnSite) batchOf(p txn.Producer, prelude protocol.Prelude, values ...string) []byte {
	prelude.Flags |= protocol.FlagProducer
	prelude.ProducerID, prelude.ProducerEpoch, prelude.FirstSequence = p.ID, p.Epoch, s.sequences[p]
	b := protocol.Batch{Prelude: prelude}
	for _, v := range values {
		require.NoError(s, b.Add([]byte(v[:1]), []byte(v), nil))
	}
	return b.Seal()
}

// produce sends a run with flags, and returns its ACK.
func (s *txnSite) produce(level protocol.Level, flags uint32, frames ...[]byte) (*protocol.Header, *protocol.Error) {
	b := run(level, s.handle, 0, frames...)
	b[4] = byte(flags)
	s.peer.write(b)
	return s.peer.ack(s.handle)
}

// try sends messages in the producer's transaction, and returns the status.
func (s *txnSite) try(p txn.Producer, values ...string) protocol.Code {
	h, refused := s.produce(protocol.LevelTopic, rpc.RunTransactional, s.batchOf(p, protocol.Prelude{}, values...))
	if refused == nil {
		s.sequences[p] += uint32(len(values))
	}
	return h.AckStatus()
}

func (s *txnSite) write(p txn.Producer, values ...string) {
	require.Equal(s, protocol.OK, s.try(p, values...))
}

// publish sends messages outside any transaction.
func (s *txnSite) publish(values ...string) {
	plain := txn.Producer{ID: 1000}
	_, refused := s.produce(protocol.LevelDurable, 0, s.batchOf(plain, protocol.Prelude{}, values...))
	require.Nil(s, refused)
	s.sequences[plain] += uint32(len(values))
}

// aborted stores a transaction of alice and aborts it.
func (s *txnSite) aborted(values ...string) {
	s.begin(alice)
	s.write(alice, values...)
	s.abort(alice)
}

// read returns what the Go client reads up to the end.
func (s *txnSite) read(options ...client.ReadOption) (list []string) {
	for r, err := range s.client.Read(s.Context(), "t", append([]client.ReadOption{client.From(protocol.Start), client.Until(protocol.End)}, options...)...) {
		require.NoError(s, err)
		list = append(list, fmt.Sprintf("%d:%s", r.Offset, r.Value))
	}
	return list
}

// stored returns the messages that a subscription with flags gets up to the end.
func (s *txnSite) stored(flags uint16) (list []string) {
	s.peer.subscribe(s.handle, 1, protocol.Subscribe{Flags: flags, From: protocol.Start, HasTo: true, To: protocol.End, Credit: 1 << 30})
	for {
		d := s.peer.deliver()
		list = append(list, d.records(0)...)
		if d.flags&protocol.DeliverDone != 0 {
			return list
		}
	}
}

// work acks exactly n messages of a queue, and returns them.
func (s *txnSite) work(queue string, n int) []string {
	p, handle := s.connect(s.leader())
	p.queueSubscribe(handle, 1, queue, 1<<20)
	got, runs := p.collectHandouts(n)
	for _, d := range runs {
		require.Empty(s, p.settle(1, d.items(protocol.SettleAck)...))
	}
	testenv.Sleep(100 * time.Millisecond)
	p.quiet()
	require.NoError(s, p.nc.Close())
	require.NoError(s, s.part().Log().Sync(s.Context()))
	return got
}

// consume runs a member of group g with the Go client until leave is called.
func (s *txnSite) consume() (values chan string, leave func()) {
	group, err := s.client.JoinGroup("g", []string{"t"})
	require.NoError(s, err)
	ctx, cancel := context.WithCancel(s.Context())
	values = make(chan string, 100)
	var running sync.WaitGroup
	running.Go(func() {
		for batch, err := range group.Batches(ctx) {
			if err != nil {
				assert.ErrorIs(s, err, context.Canceled)
				return
			}
			for r := range batch.Records() {
				values <- string(r.Value)
			}
		}
	})
	return values, func() {
		cancel()
		running.Wait()
	}
}

func (s *txnSite) offsets(flags uint16, pos protocol.Position) protocol.PartitionOffsets {
	var reply protocol.OffsetsReply
	require.NoError(s, reply.Decode(s.peer.must(s.peer.call(protocol.OpOffsets, flags, 0, "t", &protocol.Offsets{Items: []protocol.OffsetsItem{{Position: pos}}}))))
	require.Equal(s, protocol.OK, reply.Items[0].Status)
	return reply.Items[0]
}

// hold writes a pending offset of group g.
func (s *txnSite) hold(p txn.Producer, offset uint64, ownerEpoch uint32, metadata string) error {
	return s.part().Groups().HoldOffset(s.Context(), txn.Pending{Producer: p, GroupOffset: protocol.GroupOffset{Group: "g", Offset: offset, Epoch: ownerEpoch}, Metadata: metadata})
}

// position returns the offset of group g with its metadata, or the name of the error, as a reader that requires a stable
// one sees it.
func (s *txnSite) position() string {
	h, _ := s.peer.call(protocol.OpCommitted, txn.CommittedStable, 0, "t", &protocol.Committed{Group: "g"})
	if h.Status() != protocol.OK {
		return h.Status().Name()
	}
	at, metadata := s.part().Groups().CommittedWithMetadata("g")
	return fmt.Sprint(int64(at), metadata)
}
