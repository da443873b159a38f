package server_test

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/memory/budget"
	"github.com/millrace-mq/millrace/broker/partition/producers/producerstate"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
	"github.com/millrace-mq/millrace/protocol/rpc"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestIsolationStreamWaitsForTheOutcome(t *testing.T) {
	onEachTxnSite(t, func(s *txnSite) {
		reader, handle := s.connect(s.cluster.Nodes[0])
		reader.subscribe(handle, 1, protocol.Subscribe{Flags: txn.SubscribeEnds, From: protocol.Start, Credit: 1 << 30})
		s.begin(alice)
		s.begin(bob)
		s.publish("before")
		got, _ := reader.collect(0, 1)
		require.Equal(s, []string{"0:before"}, got, "a transaction without messages holds nobody")

		s.write(alice, "a1", "a2")
		s.write(bob, "b1")
		s.publish("after")
		s.commit(bob)
		reader.quiet()
		both := s.offsets(txn.OffsetsVisibleEnd, protocol.End)
		require.Equal(s, txn.Ends{Stable: 1, Visible: 5}, txn.Ends{Stable: both.Offset, Visible: both.End})
		require.EqualValues(s, 1, s.offsets(0, protocol.End).End)
		require.EqualValues(s, 5, s.offsets(txn.OffsetsUncommitted, protocol.End).Offset)
		require.EqualValues(s, 1, s.peer.open("t", 0).End)
		require.Len(s, s.stored(txn.SubscribeUncommitted), 5)

		s.begin(bob)
		s.write(bob, "b2")
		s.abort(alice)
		h, payload := reader.frame()
		var ends txn.Ends
		require.NoError(s, ends.Decode(payload))
		require.Equal(s, txn.Ends{Stable: 5, Visible: 6}, ends)
		skipped := reader.runOf(h)
		require.EqualValues(s, 5, skipped.watermark)
		require.True(s, txn.IsAborted(skipped.frames[0]))
		require.EqualValues(s, 2, skipped.frames[0].Header().Offset())
		got, _ = reader.collect(0, 2)
		require.Equal(s, []string{"3:b1", "4:after"}, got)
		reader.quiet()

		s.commit(bob)
		got, _ = reader.collect(0, 1)
		require.Equal(s, []string{"5:b2"}, got)
	})
}

func TestIsolationReadersGetNoTransactionalID(t *testing.T) {
	onEachTxnSite(t, func(s *txnSite) {
		s.publish("before")
		s.begin(alice)
		s.write(alice, "a")
		s.commit(alice)
		s.publish("after")
		for _, flags := range []uint16{0, txn.SubscribeUncommitted} {
			s.peer.subscribe(s.handle, 1, protocol.Subscribe{Flags: flags, From: protocol.Start, HasTo: true, To: protocol.End, Credit: 1 << 30})
			var values []string
			for done := false; !done; {
				d := s.peer.deliver()
				for _, f := range d.frames {
					require.NotContains(s, string(f), "owner-")
				}
				values, done = append(values, d.records(0)...), d.flags&protocol.DeliverDone != 0
			}
			require.Equal(s, []string{"0:before", "1:a", "2:after"}, values)
		}
	})
}

func TestIsolationRefusesRunsOutsideTheirTransaction(t *testing.T) {
	onTxnSite(t, 1, func(s *txnSite) {
		require.Equal(s, protocol.NoTransaction, s.try(alice, "early"))
		s.begin(alice)
		status := func(level protocol.Level, flags uint32, frames ...[]byte) protocol.Code {
			h, _ := s.produce(level, flags, frames...)
			return h.AckStatus()
		}
		const flag, level = rpc.RunTransactional, protocol.LevelTopic
		own := s.batchOf(alice, protocol.Prelude{}, "a")
		delayed := s.batchOf(alice, protocol.Prelude{Flags: protocol.FlagDeliverAt, DeliverAt: uint64(time.Now().Add(time.Hour).UnixNano())}, "d")
		require.Equal(s, protocol.BadRequest, status(level, 0, own), "without the flag")
		require.Equal(s, protocol.BadRequest, status(level, 0, delayed), "without the flag")
		require.Equal(s, protocol.BadRequest, status(protocol.LevelNone, flag, own))
		require.Equal(s, protocol.BadRequest, status(level, flag, batch("no producer")))
		require.Equal(s, protocol.BadRequest, status(level, flag, own, s.batchOf(bob, protocol.Prelude{}, "b")))
		require.Equal(s, protocol.Unsupported, status(level, flag, delayed))
		require.Equal(s, protocol.Unsupported, status(level, flag, withIDs(s.T, protocol.Prelude{}, "id", 1)))
		require.Equal(s, protocol.NoTransaction, s.try(txn.Producer{ID: alice.ID, Epoch: 1}, "next epoch"))

		for _, want := range []uint8{0, protocol.AckDuplicate} {
			h, refused := s.produce(protocol.LevelWritten, flag, own)
			require.Nil(s, refused)
			require.Equal(s, protocol.LevelDurable, h.Level())
			require.Equal(s, want, h.AckFlags())
		}
		s.sequences[alice]++
		s.commit(alice)
		require.Equal(s, protocol.NoTransaction, s.try(alice, "late"))

		next := txn.Producer{ID: alice.ID, Epoch: 1}
		s.deliver(beginOf(alice), (&txn.End{Producer: alice, NextEpoch: 1}).Frame(), beginOf(next))
		s.crash()
		require.Equal(s, protocol.Fenced, s.try(alice, "zombie"))
		s.write(next, "new")
		states := s.part().Producers().States()
		require.Len(s, states, 1)
		require.Equal(s, next, states[0].Producer)
		require.EqualValues(s, 1, states[0].NextSequence)
		require.Equal(s, "owner-1", states[0].Transaction.Owner)
		require.EqualValues(s, 1, states[0].Transaction.First)
		require.Positive(s, s.part().Memory().Bytes(budget.OpenTransactions))

		require.ErrorIs(s, s.part().Transactions().EndTransaction(s.Context(), txn.End{Producer: bob}), protocol.NoTransaction)
		require.NoError(s, s.part().Transactions().EndTransaction(s.Context(), txn.End{Producer: next, Commit: true}))
		require.Equal(s, []string{"0:a", "1:new"}, s.read())
	}, client.TopicDurability(protocol.LevelWritten))
}

func TestIsolationRunIsNotAcknowledgedAheadOfItsCommit(t *testing.T) {
	onTxnSite(t, 3, func(s *txnSite) {
		s.begin(alice)
		h, refused := s.produce(protocol.LevelWritten, rpc.RunTransactional, s.batchOf(alice, protocol.Prelude{}, "a"))
		require.Nil(s, refused)
		require.Equal(s, protocol.LevelQuorum, h.Level())
	}, client.TopicDurability(protocol.LevelWritten), client.TopicReplicaAck(protocol.ReplicaAckLeader))
}

func TestIsolationRepeatedMarkersDoNotTouchTheNextTransaction(t *testing.T) {
	onEachTxnSite(t, func(s *txnSite) {
		s.begin(alice)
		s.write(alice, "first")
		late := s.deliver(endOf(alice, false), beginOf(alice))
		s.write(alice, "second")
		for range 2 {
			require.NoError(s, s.part().Transactions().Receive(s.Context(), late))
			require.Len(s, s.part().Tracker().List(), 1)
			s.crash()
		}
		s.commit(alice)
		require.Equal(s, []string{"1:second"}, s.read())
	})
}

func TestIsolationQueueIsWokenByTheEndAndKeepsPriorities(t *testing.T) {
	onEachTxnSite(t, func(s *txnSite) {
		worker, handle := s.connect(s.leader())
		worker.queueSubscribe(handle, 1, "q", 10)
		s.begin(alice)
		s.begin(bob)
		s.write(alice, "normal")
		high := protocol.Prelude{Flags: protocol.FlagLane, Lane: protocol.LaneHigh}
		for _, p := range []txn.Producer{bob, alice} {
			_, refused := s.produce(protocol.LevelTopic, rpc.RunTransactional, s.batchOf(p, high, "urgent"))
			require.Nil(s, refused)
		}
		s.abort(bob)
		worker.quiet()
		cancel := &jobwire.Selection{Name: "q", Offsets: []uint64{2}}
		require.Equal(s, protocol.Throttled, s.peer.refused(s.peer.call(protocol.OpMessageCancel, 0, 0, "t", cancel)).Code)
		s.commit(alice)
		got, _ := worker.collectHandouts(2)
		require.Equal(s, []string{"2:urgent", "0:normal"}, got)
		worker.quiet()

		queue, err := s.client.Queue("t", "q")
		require.NoError(s, err)
		_, err = queue.Status(s.Context(), client.JobAt(0, 1))
		require.ErrorIs(s, err, protocol.UnknownJob)
		require.ErrorContains(s, err, "aborted")
	})
}

func TestIsolationReplayOfALeaseExposesNoOpenMessage(t *testing.T) {
	onEachTxnSite(t, func(s *txnSite) {
		s.publish("before")
		s.begin(alice)
		s.write(alice, "open")
		require.Equal(s, []string{"0:before"}, s.work("q", 1))
		s.crash()
		s.work("q", 0)
		s.abort(alice)
		s.publish("after")
		require.Equal(s, []string{"2:after"}, s.work("q", 1))
		require.Equal(s, []string{"0:before", "2:after"}, s.work("new", 2))
	})
}

func TestIsolationGroupAndHermitMQPassAbortedMessages(t *testing.T) {
	onTxnSite(t, 1, func(s *txnSite) {
		s.aborted("x")
		s.publish("a")
		s.aborted("x", "y")
		s.publish("b")
		s.aborted("x", "y")

		legacy := dialHermit(s.T, s.leader().Addr, consumeHello("old", "t"))
		for _, want := range []string{"a", "b"} {
			_, _, payload, _ := legacy.frame()
			require.Equal(s, want, payload)
		}

		values, leave := s.consume()
		s.cluster.Await("the commit of the aborted tail", func() bool { return s.part().Groups().State("g").Committed == 7 })
		leave()
		require.Len(s, values, 2)

		s.reconnect()
		s.begin(alice)
		s.write(alice, "c")
		s.commit(alice)
		offset, _, _, _ := legacy.frame()
		require.EqualValues(s, 7, offset)

		s.begin(alice)
		s.write(alice, "open")
		s.publish("d")
		testenv.Sleep(time.Second) // it would be sent now
		s.abort(alice)
		_, _, payload, _ := legacy.frame()
		require.Equal(s, "d", payload)
	})
}

func TestIsolationSearchesSkipAbortedAndOpenMessages(t *testing.T) {
	onTxnSite(t, 1, func(s *txnSite) {
		start := protocol.Since(time.Now())
		s.aborted("k aborted")
		s.publish("k committed")
		s.begin(alice)
		s.write(alice, "k open")
		testenv.Sleep(time.Second)
		late := protocol.Since(time.Now())
		s.publish("k waiting")

		require.EqualValues(s, 1, s.offsets(0, start).Offset)
		require.EqualValues(s, 0, s.offsets(txn.OffsetsUncommitted, start).Offset)
		require.EqualValues(s, 2, s.offsets(0, late).Offset)
		require.EqualValues(s, 3, s.offsets(txn.OffsetsUncommitted, late).Offset)
		page, err := s.part().Reader().RecordTimes(&kafkawire.RecordTimesRequest{To: 2})
		require.NoError(s, err)
		require.Len(s, page.Items, 1)

		byKey, err := s.part().Trace(s.Context(), &protocol.Trace{Kind: protocol.TraceKey, Value: "k", From: protocol.At(0), To: protocol.At(4)})
		require.NoError(s, err)
		require.NotEmpty(s, byKey.Events)
		for _, e := range byKey.Events {
			require.EqualValues(s, 1, e.Offset)
		}
		for offset, why := range map[uint64]string{0: "was aborted", 2: "offset 2, which is still open", 3: "offset 2, which is still open"} {
			_, err = s.part().Trace(s.Context(), &protocol.Trace{Kind: protocol.TraceOffset, Offset: offset})
			require.ErrorContains(s, err, why)
		}
		lag, err := s.part().Groups().Lag(0)
		require.NoError(s, err)
		require.EqualValues(s, 4, lag.Records)
	})
}

func TestIsolationFollowerLeavesTransactionsToTheLeader(t *testing.T) {
	onTxnSite(t, 3, func(s *txnSite) {
		follower := s.cluster.Others(s.leader())[0]
		servesItself := func(from uint64, want string) bool {
			before := nodeStat(follower, "cluster_follower_read_bytes")
			p, handle := s.connect(follower)
			p.subscribe(handle, 1, protocol.Subscribe{Flags: protocol.SubscribeFollower, From: protocol.At(from), Credit: 1 << 30})
			got, _ := p.collect(from, 1)
			require.Equal(s, []string{want}, got)
			p.quiet()
			require.NoError(s, p.nc.Close())
			return nodeStat(follower, "cluster_follower_read_bytes") > before
		}
		s.publish("a")
		require.True(s, servesItself(0, "0:a"))

		running, handle := s.connect(follower)
		running.subscribe(handle, 1, protocol.Subscribe{Flags: protocol.SubscribeFollower, From: protocol.End, Credit: 1 << 30})
		s.begin(alice)
		s.write(alice, "x")
		require.Equal(s, protocol.NotLeader, running.refused(running.frame()).Code)

		testenv.Sleep(2 * time.Minute)
		require.False(s, servesItself(0, "0:a"), "a transaction is open")
		s.abort(alice)
		testenv.Sleep(2 * time.Minute)
		s.reconnect()
		s.publish("b")
		require.False(s, servesItself(1, "2:b"), "an aborted range lies ahead")
		require.True(s, servesItself(2, "2:b"))
	})
}

func TestIsolationCompactionStopsAtOpenAndRemovesAbortedMessages(t *testing.T) {
	onEachTxnSite(t, func(s *txnSite) {
		compact := func() {
			require.NoError(s, s.part().Compaction().Soon())
			s.maintain()
		}
		s.publish("a1", "b1", "c1")
		s.aborted("a aborted")
		s.publish("b2")
		s.aborted("d aborted")
		s.begin(bob)
		s.write(bob, "c open")
		s.publish("e1")
		compact()
		require.Equal(s, []string{"0:a1", "2:c1", "4:b2", "6:c open", "7:e1"}, s.stored(txn.SubscribeUncommitted))
		require.Equal(s, []string{"0:a1", "2:c1", "4:b2"}, s.read())

		s.crash()
		s.abort(bob)
		compact()
		s.crash()
		want := []string{"0:a1", "2:c1", "4:b2", "7:e1"}
		require.Equal(s, want, s.stored(txn.SubscribeUncommitted))
		require.Equal(s, want, s.read())
		require.Equal(s, want, s.work("q", 4))
	}, client.TopicCleanup(protocol.CleanupCompact))
}

func TestIsolationRetentionStopsAtAnOpenTransactionAndATrimDoesNot(t *testing.T) {
	onEachTxnSite(t, func(s *txnSite) {
		age := func() {
			for range 2 {
				s.cluster.Advance(2 * time.Hour)
				s.maintain()
			}
		}
		s.publish("old")
		age()
		s.begin(alice)
		s.write(alice, "open")
		s.publish("waiting")
		age()
		require.EqualValues(s, 1, s.part().PartLog().Start())
		held := s.part().RetentionPin()
		require.NotNil(s, held)
		require.Equal(s, protocol.HeldByTransaction, held.By)
		require.Equal(s, "owner-1", held.Subscription)

		_, err := s.client.TrimTopic(s.Context(), "t", 0, protocol.End, false)
		require.NoError(s, err)
		s.write(alice, "still open")
		s.crash()
		ends := s.offsets(0, protocol.End)
		require.Equal(s, []uint64{3, 3}, []uint64{ends.Start, ends.End})
		require.Empty(s, s.read())
		s.abort(alice)
		s.publish("new")
		require.Equal(s, []string{"4:new"}, s.read())
	}, client.TopicRetention(time.Hour), client.TopicSegmentAge(time.Hour))
}

func TestIsolationArchiveHidesAbortedMessages(t *testing.T) {
	onEachTxnSite(t, func(s *txnSite) {
		var want []string
		for i := range 6 {
			s.aborted("x")
			s.publish("a")
			want = append(want, fmt.Sprint(2*i+1, ":a"))
		}
		for range 3 {
			s.cluster.Advance(2 * time.Hour)
			s.maintain()
		}
		require.EqualValues(s, 12, s.part().PartLog().Start())
		s.crash()
		require.Equal(s, want, s.stored(protocol.SubscribeHistory))
	}, client.TopicRetention(time.Hour), client.TopicSegmentAge(time.Hour), client.TopicArchive(true))
}

func TestIsolationManyAbortedRangesAreRewrittenAndForgotten(t *testing.T) {
	onEachTxnSite(t, func(s *txnSite) {
		var want []string
		for i := range 20 {
			s.aborted("x")
			s.publish("a")
			want = append(want, fmt.Sprint(2*i+1, ":a"))
		}
		before := s.part().Memory().Bytes(budget.OpenTransactions)
		for _, n := range s.cluster.Others(s.leader()) {
			s.blocksCopies.Store(n, true)
		}
		s.maintain()
		require.Equal(s, want, s.stored(txn.SubscribeUncommitted))
		require.Less(s, s.part().Memory().Bytes(budget.OpenTransactions), before/4)

		s.publish("b")
		want = append(want, "40:b")
		require.NoError(s, s.part().Checkpoints().Save(true))
		testenv.Sleep(20 * time.Second)
		s.crash()
		if len(s.cluster.Nodes) > 1 {
			require.Len(s, s.stored(txn.SubscribeUncommitted), 41, "the new leader has the checkpoint, but not the rewritten segment")
		}
		require.Equal(s, want, s.read())
	})
}

func TestIsolationPendingOffsets(t *testing.T) {
	onEachTxnSite(t, func(s *txnSite) {
		s.publish(strings.Fields("a b c d e f g h i")...)
		require.ErrorIs(s, s.hold(alice, 1, 0, ""), protocol.NoTransaction)
		expect := func(want string) {
			s.Helper()
			require.Equal(s, want, s.position())
			s.crash()
			require.Equal(s, want, s.position(), "from the log")
			require.NoError(s, s.part().Checkpoints().Save(true))
			testenv.Sleep(time.Second)
			s.crash()
			require.Equal(s, want, s.position(), "from a checkpoint")
		}

		s.begin(alice)
		require.ErrorIs(s, s.hold(alice, 1, 7, ""), protocol.Fenced)
		require.ErrorContains(s, s.hold(alice, 10, 0, ""), "past the end")
		require.NoError(s, s.hold(alice, 1, 0, ""))
		require.NoError(s, s.hold(alice, 2, 0, "text"))
		expect("UNSTABLE_OFFSET")
		s.commit(alice)
		expect("2text")

		s.begin(alice)
		require.NoError(s, s.hold(alice, 3, 0, ""))
		s.abort(alice)
		expect("2text")

		s.begin(alice)
		require.NoError(s, s.hold(alice, 5, 0, ""))
		require.Nil(s, s.peer.commit("t", "g", 0, 0, 4))
		expect("4")
		s.commit(alice)
		expect("4")

		s.begin(alice)
		require.NoError(s, s.hold(alice, 6, 0, ""))
		forward := &protocol.Commit{Group: "g", Items: []protocol.GroupStart{{Committed: 5}}}
		require.Nil(s, refusalOf(s, s.peer.must(s.peer.call(protocol.OpCommit, protocol.CommitMonotonic, 0, "t", forward))))
		expect("UNSTABLE_OFFSET")
		for stable, want := range map[bool]kafkawire.Offset{false: {Offset: 5}, true: {Code: protocol.UnstableOffset}} {
			q := kafkawire.GroupCall{Verb: kafkawire.Offsets, Stable: stable, Offsets: []kafkawire.Offset{{Topic: "t"}}}
			require.Equal(s, want, groupCaller(s.T)(s.peer, protocol.OpGroupCall, q, protocol.OK).Offsets[0])
		}
		s.commit(alice)
		expect("6")

		for _, order := range [][]txn.Producer{{alice, bob}, {bob, alice}} {
			s.deliver(beginOf(alice), beginOf(bob))
			require.NoError(s, s.hold(alice, 6, 0, ""))
			require.NoError(s, s.hold(bob, 7, 0, ""))
			s.commit(order[0])
			s.crash()
			s.commit(order[1])
			require.Equal(s, "7", s.position(), "the later one in the log")
		}

		s.begin(alice)
		require.NoError(s, s.hold(alice, 9, 0, ""))
		_, err := s.client.SeekGroup(s.Context(), "g", "t", []protocol.OffsetsItem{{Position: protocol.At(7)}}, false)
		require.NoError(s, err)
		s.commit(alice)
		expect("7")
	})
}

func TestIsolationNewOwnerWaitsForThePendingOffset(t *testing.T) {
	onTxnSite(t, 1, func(s *txnSite) {
		s.publish("a", "b", "c")
		_, _, err := s.part().Groups().Reposition(&protocol.OwnerRecord{Group: "g", Member: 1, Epoch: 1}, nil)
		require.NoError(s, err)
		s.begin(alice)
		require.NoError(s, s.hold(alice, 2, 1, ""))
		_, _, err = s.part().Groups().Reposition(&protocol.OwnerRecord{Group: "g", Member: 2, Epoch: 2}, new(uint64(0)))
		require.NoError(s, err)
		require.ErrorIs(s, s.hold(alice, 3, 1, ""), protocol.Fenced)

		m := &protocol.GroupSubscribe{Group: "g", Epoch: 2, Subscribe: protocol.Subscribe{Subscription: 1, From: protocol.At(0), Credit: 1 << 20}}
		require.Equal(s, protocol.Throttled, s.peer.refused(s.peer.call(protocol.OpGroupSubscribe, 0, s.handle, "", m)).Code)
		s.commit(alice)
		var reply protocol.SubscribeReply
		require.NoError(s, reply.Decode(s.peer.must(s.peer.call(protocol.OpGroupSubscribe, 0, s.handle, "", m))))
		require.EqualValues(s, 2, reply.Start)
		s.crash()
		require.Equal(s, "2", s.position())
	})
}

func TestIsolationGroupMemberStartsAfterThePendingOffset(t *testing.T) {
	onTxnSite(t, 1, func(s *txnSite) {
		s.publish("a", "b", "c")
		require.Nil(s, s.peer.commit("t", "g", 0, 0, 1))
		s.begin(alice)
		require.NoError(s, s.hold(alice, 2, 0, ""))
		values, leave := s.consume()
		defer leave()
		testenv.Sleep(5 * time.Second)
		require.Empty(s, values)
		s.commit(alice)
		require.Equal(s, "c", <-values)
	})
}

func TestIsolationOpenProducerIsNotForgotten(t *testing.T) {
	onTxnSite(t, 1, func(s *txnSite) {
		s.begin(alice)
		s.write(alice, "a")
		s.peer.must(s.peer.call(protocol.OpProducerClose, 0, s.handle, "", &protocol.ProducerClose{ProducerID: alice.ID}))
		for range 2 * producerstate.Idle / time.Hour {
			s.cluster.Advance(time.Hour)
			s.publish("other")
		}
		s.write(alice, "b")
		s.crash()
		s.write(alice, "c")
	})
}

// modelMessage is a message and the transaction that it waits for.
type modelMessage struct {
	text    string
	open    txn.Producer // zero = it has its outcome
	aborted bool
}

func TestIsolationHoldsThroughCrashesAndMaintenance(t *testing.T) {
	for seed := range uint64(6) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			level := []protocol.Level{protocol.LevelDurable, protocol.LevelWritten}[seed%2]
			onTxnSite(t, 1+2*int(seed%3/2), func(s *txnSite) { runIsolationModel(s, rand.New(rand.NewPCG(seed, 82))) }, client.TopicDurability(level))
		})
	}
}

func runIsolationModel(s *txnSite, rng *rand.Rand) {
	var log []modelMessage
	open, worked := map[txn.Producer]bool{}, 0
	add := func(p txn.Producer) (values []string) {
		for range 1 + rng.IntN(3) {
			values = append(values, strings.Repeat("v", 1+rng.IntN(2)*rng.IntN(9000)))
			log = append(log, modelMessage{text: fmt.Sprint(len(log), ":", values[len(values)-1]), open: p})
		}
		return values
	}
	readable := func() (list []string) {
		for i := 0; i < len(log) && log[i].open == (txn.Producer{}); i++ {
			if !log[i].aborted {
				list = append(list, log[i].text)
			}
		}
		return list
	}
	for range 150 {
		p := txn.Producer{ID: 1 + rng.Uint64N(3)}
		switch action := rng.IntN(20); {
		case action < 11 && !open[p]:
			s.begin(p)
			open[p] = true
		case action < 7:
			s.write(p, add(p)...)
		case action < 11:
			commit := rng.IntN(2) == 0
			s.deliver(endOf(p, commit))
			open[p] = false
			for i := range log {
				if log[i].open == p {
					log[i].open, log[i].aborted = txn.Producer{}, !commit
				}
			}
		case action < 14:
			s.publish(add(txn.Producer{})...)
		case action < 16:
			require.Equal(s, readable(), s.read())
		case action < 18:
			want := readable()[worked:]
			require.ElementsMatch(s, want, s.work("q", len(want)))
			worked += len(want)
		case action == 18:
			s.cluster.Advance(time.Hour)
			s.maintain()
		default:
			s.crash()
		}
	}
	require.NotEmpty(s, readable())
	require.Equal(s, readable(), s.read())
}
