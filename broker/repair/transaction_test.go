package repair

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/partition/reading"
	"github.com/millrace-mq/millrace/broker/partition/txn/txnstate"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
)

var transactional = txn.Producer{ID: txnstate.NewProducerID(7)}

func partitionOf(t *testing.T, b *broker.Broker) *broker.Partition {
	topic, err := b.Topic("t")
	require.NoError(t, err)
	return topic.Partitions()[0]
}

// transactionLog returns a stopped broker's files without checkpoints. Each letter of script is a step of one producer: b
// begins, m is a message, a aborts, c commits, and C commits and raises the epoch. The steps in upper case B, A and L
// (a commit) are damaged afterwards, and | begins a segment.
func transactionLog(t *testing.T, script string) files {
	disk := vfs.NewMem()
	b := openBroker(t, disk, now)
	_, err := b.Create("t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 1}})
	require.NoError(t, err)
	p := partitionOf(t, b)
	var damaged []uint64
	var sequence uint32
	for serial, step := range script {
		var marker protocol.Frame
		switch step {
		case '|':
			require.NoError(t, p.Log().Seal())
			continue
		case 'm':
			run := batch(t, protocol.Prelude{Flags: protocol.FlagProducer, ProducerID: transactional.ID, FirstSequence: sequence}, nil, "m")
			run.Transactional = true
			sequence++
			receipts := p.AppendOnce([]storage.Entry{{Run: run}}, true, nil)
			require.NoError(t, receipts[0].Err)
			continue
		case 'b', 'B':
			marker = (&txn.Begin{Producer: transactional, Owner: "id"}).Frame()
		case 'C':
			marker = (&txn.End{Producer: transactional, Commit: true, NextEpoch: 1}).Frame()
		default:
			marker = (&txn.End{Producer: transactional, Commit: step == 'c' || step == 'L'}).Frame()
		}
		require.NoError(t, p.Transactions().Receive(t.Context(), &txn.Delivery{Source: txn.Source{Topic: 1}, Parcels: []txn.Parcel{{Serial: uint64(serial + 1), Frames: marker}}}))
		if step == 'B' || step == 'A' || step == 'L' {
			damaged = append(damaged, p.Log().Written().Index)
		}
	}
	require.NoError(t, b.Close())
	f := snapshot(t, disk, ".")
	f.remove("0/*.state*")
	for _, name := range f.match("0/*.wal") {
		content := f[name]
		for pos := 0; pos < len(content); {
			n, err := protocol.SizeStored(content[pos:], protocol.MaxDataFrame)
			if err != nil || n == 0 {
				break
			}
			if slices.Contains(damaged, protocol.Frame(content[pos:pos+n]).Index()) {
				f.flip(name, pos+n-1)
			}
			pos += n
		}
	}
	return f
}

// committed returns the offsets that a reader of committed messages gets.
func committed(t *testing.T, p *broker.Partition) (offsets []uint64) {
	from := p.Reader().Stretch(false)
	c, err := from.Seek(0)
	require.NoError(t, err)
	for {
		base := c.Offset
		s, err := from.NextCommitted(&c, protocol.NoStop, 1<<20)
		if err != nil {
			require.ErrorIs(t, err, reading.ErrAborted)
			continue
		}
		if s.Size == 0 {
			return offsets
		}
		s.Release()
		for ; base < c.Offset; base++ {
			offsets = append(offsets, base)
		}
	}
}

func TestRepairNeverGuessesAnOutcome(t *testing.T) {
	for _, tc := range []struct {
		name, script string
		open         []uint64 // the first offsets of the transactions that stay open
		before       []uint64 // what is readable then
		after        []uint64 // and after they were aborted
	}{
		{"lost end", "bmcbmA", []uint64{1}, []uint64{0}, []uint64{0}},
		{"lost end, and the same epoch begins again", "bmAbmc", []uint64{0}, nil, []uint64{1}},
		{"lost end of a segment", "bmA|bmc", []uint64{0}, nil, []uint64{1}},
		{"lost end and begin before a commit", "bmABmc", []uint64{0}, nil, []uint64{1}},
		{"lost end and begin before an abort", "bmLBma", []uint64{0}, nil, nil},
		{"lost begin of an open transaction", "bmcBmm", []uint64{1}, []uint64{0}, []uint64{0}},
		{"lost begin and end", "BmAbmc", []uint64{0}, nil, []uint64{1}},
		{"two lost ends", "bmAbmAbmc", []uint64{0, 1}, nil, []uint64{2}},
		{"lost begin of a committed transaction", "Bmc", nil, []uint64{0}, []uint64{0}},
		{"the abort lists the messages", "bmBmabmc", nil, []uint64{2}, []uint64{2}},
		{"the epoch had one transaction", "bmBmC", nil, []uint64{0, 1}, []uint64{0, 1}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			disk := transactionLog(t, tc.script).disk(t)
			plan := planOf(t, disk)
			require.NotEmpty(t, plan.Findings)
			require.NoError(t, plan.Apply(t.Context()))
			require.NoError(t, openBroker(t, disk, now).Close()) // the next start reads a checkpoint

			b := openBroker(t, disk, now)
			p := partitionOf(t, b)
			require.Equal(t, tc.before, committed(t, p))
			var firsts []uint64
			for _, open := range p.Tracker().List() {
				firsts = append(firsts, open.First)
				require.NoError(t, p.Transactions().EndTransaction(t.Context(), txn.End{Producer: open.Producer, NextEpoch: open.Epoch}))
			}
			require.Equal(t, tc.open, firsts)
			require.Equal(t, tc.after, committed(t, p))
		})
	}
}
