package partition

import (
	"math"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/memory/budget"
	"github.com/millrace-mq/millrace/broker/partition/producers"
	"github.com/millrace-mq/millrace/broker/partition/txn/txnstate"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// coordinated is a partition whose producers' transactions the test coordinates.
type coordinated struct {
	*testing.T
	p         *Core
	disk      *vfs.Mem
	serial    uint64
	sequences map[txn.Producer]uint32
}

func withCoordinated(t *testing.T, test func(c *coordinated)) {
	synctest.Test(t, func(t *testing.T) {
		c := &coordinated{T: t, sequences: map[txn.Producer]uint32{}}
		c.open(vfs.NewMem())
		test(c)
	})
}

func (c *coordinated) open(disk *vfs.Mem) {
	c.disk, c.p = disk, openPartitionOn(c.T, disk)
}

// crash continues from the log, without a new checkpoint.
func (c *coordinated) crash() {
	require.NoError(c, c.p.log.Sync(c.Context()))
	c.open(c.disk.CrashClean())
}

// restart continues from a checkpoint.
func (c *coordinated) restart() {
	require.NoError(c, c.p.checkpoints.Save(true))
	require.NoError(c, c.p.Close(code.ErrDeleted))
	c.open(c.disk.CrashClean())
}

// mark stores a marker, and returns its index.
func (c *coordinated) mark(op protocol.ControlOpcode, marker protocol.Frame) uint64 {
	c.serial++
	d := txn.Delivery{Source: txn.Source{Topic: 2}, Parcels: []txn.Parcel{{Serial: c.serial, Frames: marker}}}
	require.NoError(c, c.p.transactions.Receive(c.Context(), &d))
	for index := c.p.log.Written().Index; ; index-- {
		f, err := c.p.log.ReadFrame(index, nil)
		require.NoError(c, err)
		if f.Opcode() == op {
			return index
		}
	}
}

func producerNumber(n uint64) txn.Producer { return txn.Producer{ID: txnstate.NewProducerID(n)} }

func (c *coordinated) begin(p txn.Producer) uint64 {
	return c.mark(protocol.ControlTxnBegin, (&txn.Begin{Producer: p, Deadline: math.MaxInt64, Owner: "owner"}).Frame())
}

func (c *coordinated) end(end txn.End) uint64 { return c.mark(protocol.ControlTxnEnd, end.Frame()) }

func (c *coordinated) trySend(p txn.Producer) error {
	e := batchOf(c.T, protocol.Prelude{Flags: protocol.FlagProducer, ProducerID: p.ID, ProducerEpoch: p.Epoch, FirstSequence: c.sequences[p]})
	e.Run.Transactional = true
	err := c.p.AppendOnce([]storage.Entry{e}, true, nil)[0].Err
	if err == nil {
		c.sequences[p]++
	}
	synctest.Wait()
	return err
}

func (c *coordinated) send(p txn.Producer) { require.NoError(c, c.trySend(p)) }

func (c *coordinated) sendPlain() {
	_, err := c.p.Append([]storage.Entry{batchOf(c.T, protocol.Prelude{})}, true)
	require.NoError(c, err)
	synctest.Wait()
}

func (c *coordinated) hold(p txn.Producer, group string, offset uint64) error {
	return c.p.groups.HoldOffset(c.Context(), txn.Pending{Producer: p, GroupOffset: protocol.GroupOffset{Group: group, Offset: offset, Epoch: txn.AnyOwner}})
}

// lose damages the frame at an index, in a sealed segment, and crashes.
func (c *coordinated) lose(index uint64) {
	require.NoError(c, c.p.log.Seal())
	damageFrame(c.T, c.p, c.disk, index)
	c.crash()
}

func TestALostMarkerLeavesTheMessagesOfItsTransactionHidden(t *testing.T) {
	withCoordinated(t, func(c *coordinated) {
		p := producerNumber(1)
		c.sendPlain()
		c.begin(p)
		c.send(p)
		require.NoError(c, c.hold(p, "g", 1))
		abort := c.end(txn.End{Producer: p})
		c.begin(p)
		c.send(p)
		c.end(txn.End{Producer: p, Commit: true})
		c.lose(abort)

		for range 2 {
			require.EqualValues(c, 1, c.p.tracker.Stable().Offset, "the later commit does not cover the aborted message")
			open := c.p.tracker.List()
			require.Len(c, open, 1)
			require.True(c, txnstate.InDoubt(open[0].Epoch))
			committed, _ := c.p.groups.Committed("g")
			require.Zero(c, committed)
			require.NoError(c, c.p.groups.CheckStable("g"))
			c.restart()
		}
	})
}

func TestALostRecordAtTheEndOfTheLogPutsAnOpenTransactionInDoubt(t *testing.T) {
	withCoordinated(t, func(c *coordinated) {
		p := producerNumber(1)
		c.begin(p)
		c.send(p)
		c.lose(c.end(txn.End{Producer: p}))
		require.Zero(c, c.p.tracker.Stable().Offset)
		require.False(c, c.p.tracker.IsOpen(p))
	})
}

func TestMessagesWhoseBeginIsLostStayHiddenUntilTheirTransactionEnds(t *testing.T) {
	withCoordinated(t, func(c *coordinated) {
		p := producerNumber(1)
		c.sendPlain()
		begin := c.begin(p)
		c.send(p)
		c.sendPlain()
		c.lose(begin)
		require.EqualValues(c, 1, c.p.tracker.Stable().Offset)

		c.end(txn.End{Producer: p})
		require.EqualValues(c, 3, c.p.tracker.Stable().Offset)
		require.True(c, c.p.tracker.Aborted(1))
	})
}

func TestAnOffsetOfATransactionTakesEffectOnlyWithItsCommit(t *testing.T) {
	for name, interrupt := range map[string]func(*coordinated){"running": func(*coordinated) {}, "crash": (*coordinated).crash, "restart": (*coordinated).restart} {
		for _, commit := range []bool{false, true} {
			t.Run(name, func(t *testing.T) {
				withCoordinated(t, func(c *coordinated) {
					p := producerNumber(1)
					c.sendPlain()
					c.sendPlain()
					require.NoError(c, c.p.groups.Commit(c.Context(), "g", 1))
					require.ErrorIs(c, c.hold(p, "g", 2), protocol.NoTransaction)
					c.begin(p)
					require.NoError(c, c.hold(p, "g", 2))
					require.Equal(c, c.p.log.Written().Index, c.p.log.Durable().Index)
					committer, _ := c.p.groups.LastCommitter("g")
					require.Equal(c, p.ID, committer)
					interrupt(c)
					require.ErrorIs(c, c.p.groups.CheckStable("g"), protocol.UnstableOffset)
					_, err := c.p.groups.OwnerStart("g", 1)
					require.ErrorIs(c, err, protocol.Throttled, "a new owner waits for the outcome")

					c.end(txn.End{Producer: p, Commit: commit})
					interrupt(c)
					require.NoError(c, c.p.groups.CheckStable("g"))
					committed, _ := c.p.groups.Committed("g")
					require.Equal(c, commit, committed == 2)
				})
			})
		}
	}
}

func TestALaterCommitSupersedesTheOffsetOfATransaction(t *testing.T) {
	withCoordinated(t, func(c *coordinated) {
		first, second := producerNumber(1), producerNumber(2)
		for range 3 {
			c.sendPlain()
		}
		c.begin(first)
		c.begin(second)
		require.NoError(c, c.hold(first, "by a transaction", 1))
		require.NoError(c, c.hold(second, "by a transaction", 2))
		require.NoError(c, c.hold(first, "by a commit", 1))
		require.NoError(c, c.p.groups.Commit(c.Context(), "by a commit", 2))
		c.end(txn.End{Producer: second, Commit: true})
		c.end(txn.End{Producer: first, Commit: true})
		for range 2 {
			for _, group := range []string{"by a transaction", "by a commit"} {
				committed, _ := c.p.groups.Committed(group)
				require.EqualValues(c, 2, committed, group)
			}
			c.crash()
		}
	})
}

func TestAProducerNeedsAnOpenTransactionOfItsCurrentEpoch(t *testing.T) {
	withCoordinated(t, func(c *coordinated) {
		p, silent := producerNumber(1), producerNumber(2)
		require.ErrorIs(c, c.trySend(p), protocol.NoTransaction)
		c.begin(p)
		c.send(p)
		c.begin(silent)
		states := map[txn.Producer]producers.State{}
		for _, s := range c.p.producers.States() {
			states[s.Producer] = s
		}
		require.EqualValues(c, 1, states[p].NextSequence)
		require.Zero(c, states[p].Transaction.First)
		require.EqualValues(c, uint64(txnstate.NoMessage), states[silent].Transaction.First)

		c.end(txn.End{Producer: p, NextEpoch: 1})
		require.ErrorIs(c, c.trySend(p), protocol.Fenced)
	})
}

func TestAbortedMessagesAreNeitherCountedNorListedNorTraced(t *testing.T) {
	withCoordinated(t, func(c *coordinated) {
		p := producerNumber(1)
		c.sendPlain()
		c.begin(p)
		c.send(p)
		c.send(p)
		c.sendPlain()
		trace := func(offset uint64) error {
			_, err := c.p.Trace(c.Context(), &protocol.Trace{Kind: protocol.TraceOffset, Offset: offset})
			return err
		}
		require.Error(c, trace(3), "it lies behind an open transaction")
		c.end(txn.End{Producer: p})
		require.Error(c, trace(1))
		require.NoError(c, trace(3))

		count, err := c.p.reader.CountMessages()
		require.NoError(c, err)
		require.EqualValues(c, 2, count)
		require.EqualValues(c, 3, c.p.reader.Last(1, 0, 4))
		require.EqualValues(c, 0, c.p.reader.Last(2, 0, 4))

		page, err := c.p.reader.RecordTimes(&kafkawire.RecordTimesRequest{To: 4})
		require.NoError(c, err)
		require.Len(c, page.Items, 2)
		require.EqualValues(c, 3, page.Items[1].Offset)
		require.EqualValues(c, 4, page.Next)
	})
}

func TestOnlyTransactionsAreRefusedWhileTheyOverdrawTheBudget(t *testing.T) {
	withCoordinated(t, func(c *coordinated) {
		p := producerNumber(0)
		c.begin(p)
		c.send(p)
		for n := uint64(1); c.p.memory.Bytes(budget.OpenTransactions) <= budget.OverdraftFloor; n++ {
			require.Less(c, n, uint64(2000), "open transactions take no memory")
			c.begin(producerNumber(n))
		}
		c.p.rt.Memory.SetLimit(budget.OverdraftFloor)
		require.ErrorIs(c, c.trySend(p), protocol.Quota)
		c.sendPlain()

		c.p.rt.Memory.SetLimit(budget.Unlimited)
		c.send(p)
	})
}
