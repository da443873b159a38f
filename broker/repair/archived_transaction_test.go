package repair

import (
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/partition/retention"
	"github.com/millrace-mq/millrace/broker/partition/txn/txnstate"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
)

// archivedTransactions returns a stopped broker's files, in which the archive of t has an aborted and a committed message.
func archivedTransactions(t *testing.T) files {
	disk := vfs.NewMem()
	b := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) { o.FS = disk }})
	cl := b.Client()
	_, err := cl.EnsureTopic(t.Context(), "t", client.TopicPartitions(1), client.TopicArchive(true), client.TopicRetention(time.Minute), client.TopicSegmentAge(time.Minute))
	require.NoError(t, err)
	p, err := cl.NewTransactionalProducer(t.Context(), "billing")
	require.NoError(t, err)
	for _, value := range []string{"aborted", "committed"} {
		tx, err := p.Begin(t.Context())
		require.NoError(t, err)
		_, err = tx.Send(t.Context(), client.Message{Topic: "t", Value: []byte(value)})
		require.NoError(t, err)
		if value == "aborted" {
			require.NoError(t, tx.Abort(t.Context()))
		} else {
			require.NoError(t, tx.Commit(t.Context()))
		}
	}
	testenv.Sleep(5 * time.Minute)
	info, err := cl.DescribeTopic(t.Context(), "t")
	require.NoError(t, err)
	require.EqualValues(t, 2, info.Partitions[0].Start)
	require.NoError(t, cl.Close())
	b.Stop()
	return snapshot(t, disk, ".")
}

func TestArchiveHidesAbortedMessagesAfterTheLossOfAllCheckpoints(t *testing.T) {
	for _, loss := range []string{"repaired", "damaged", "deleted"} {
		testenv.Run(t, func(t *testing.T) {
			f := archivedTransactions(t)
			for _, name := range f.match("0/*.state") {
				f.flip(name, len(f[name])/2)
			}
			if loss == "deleted" {
				f.remove("0/*.state*")
			}
			disk := f.disk(t)
			if loss == "repaired" {
				require.Contains(t, printed(t, disk, "--yes"), "transactions may be in doubt; start the broker, and run: millrace transactions ls --topic t\n")
			}
			b := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) { o.FS = disk }})
			for range 2 {
				var values []string
				for r, err := range b.Client().Read(t.Context(), "t", client.IncludeDeleted(), client.From(protocol.Start), client.Until(protocol.End)) {
					require.NoError(t, err)
					values = append(values, string(r.Value))
				}
				require.Equal(t, []string{"committed"}, values)
				b.Restart(false)
			}
		})
	}
}

func TestArchiveWithoutTheEndOfATransactionLeavesItInDoubt(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		disk := vfs.NewMem()
		b := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) { o.FS = disk }})
		cl := b.Client()
		_, err := cl.EnsureTopic(t.Context(), "t", client.TopicPartitions(1), client.TopicArchive(true), client.TopicRetention(time.Minute), client.TopicSegmentAge(time.Minute))
		require.NoError(t, err)
		p, err := cl.NewTransactionalProducer(t.Context(), "billing")
		require.NoError(t, err)
		for _, commits := range []bool{true, false} { // the message and the outcome are in different segments
			tx, err := p.Begin(t.Context())
			require.NoError(t, err)
			_, err = tx.Send(t.Context(), client.Message{Topic: "t", Value: []byte("m")})
			require.NoError(t, err)
			require.NoError(t, partitionOf(t, b.Broker).Log().Seal())
			if commits {
				require.NoError(t, tx.Commit(t.Context()))
			} else {
				require.NoError(t, tx.Abort(t.Context()))
			}
		}
		testenv.Sleep(5 * time.Minute)
		require.NoError(t, cl.Close())
		b.Stop()

		f := snapshot(t, disk, ".")
		f.remove("0/*.state*")
		archived := f.match("0/archive/*.wal")
		require.GreaterOrEqual(t, len(archived), 3)
		delete(f, archived[2])
		part := partitionOf(t, testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) { o.FS = f.disk(t) }}).Broker)
		open := part.Tracker().List()
		require.Len(t, open, 1)
		require.True(t, txnstate.InDoubt(open[0].Epoch))
		require.EqualValues(t, 1, part.Tracker().Stable().Offset)
	})
}

// failingArchive counts the attempts to open archived segments, and fails them while broken is set.
type failingArchive struct {
	broken atomic.Bool
	opens  atomic.Int64
}

func (a *failingArchive) start(t *testing.T, f files) *brokertest.Broker {
	disk := vfs.Fault(f.disk(t), func(op vfs.Op) error {
		if op.Kind != vfs.OpOpen || !strings.Contains(op.Name, "/archive/") || !strings.HasSuffix(op.Name, ".wal") {
			return nil
		}
		a.opens.Add(1)
		if a.broken.Load() {
			return syscall.EIO
		}
		return nil
	})
	return testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) { o.FS = disk }})
}

func sendValue(t *testing.T, cl *client.Client, value string) {
	p, err := cl.NewProducer()
	require.NoError(t, err)
	_, err = p.Send(t.Context(), client.Message{Topic: "t", Value: []byte(value)})
	require.NoError(t, err)
	require.NoError(t, p.Close(t.Context()))
}

// valuesOf reads t from its start up to its end or an error.
func valuesOf(t *testing.T, cl *client.Client, options ...client.ReadOption) (values []string, _ error) {
	for r, err := range cl.Read(t.Context(), "t", append(options, client.From(protocol.Start), client.Until(protocol.End))...) {
		if err != nil {
			return values, err
		}
		values = append(values, string(r.Value))
	}
	return values, nil
}

func TestArchiveIsNotSearchedWithoutTransactions(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		disk := vfs.NewMem()
		b := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) { o.FS = disk }})
		cl := b.Client()
		_, err := cl.EnsureTopic(t.Context(), "t", client.TopicPartitions(1), client.TopicArchive(true), client.TopicRetention(time.Minute), client.TopicSegmentAge(time.Minute))
		require.NoError(t, err)
		sendValue(t, cl, "archived")
		testenv.Sleep(5 * time.Minute)
		require.NoError(t, cl.Close())
		b.Stop()
		f := snapshot(t, disk, ".")
		f.remove("0/*.state*")

		var archive failingArchive
		b = archive.start(t, f)
		require.Zero(t, archive.opens.Load())
		values, err := valuesOf(t, b.Client(), client.IncludeDeleted())
		require.NoError(t, err)
		require.Equal(t, []string{"archived"}, values)
		require.NotZero(t, archive.opens.Load())
	})
}

func TestUnreadableArchiveNeitherStopsTheLogNorRevealsAbortedMessages(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		f := archivedTransactions(t)
		f.remove("0/*.state*")
		var archive failingArchive
		archive.broken.Store(true)
		b := archive.start(t, f)
		cl := b.Client()
		sendValue(t, cl, "new")
		values, err := valuesOf(t, cl)
		require.NoError(t, err)
		require.Equal(t, []string{"new"}, values)

		archive.broken.Store(false)
		values, err = valuesOf(t, cl, client.IncludeDeleted())
		require.ErrorContains(t, err, "which messages before offset 2 were aborted")
		require.Empty(t, values)

		require.NoError(t, partitionOf(t, b.Broker).Checkpoints().Save(true))
		b.Restart(false)
		values, err = valuesOf(t, b.Client(), client.IncludeDeleted())
		require.NoError(t, err)
		require.Equal(t, []string{"committed", "new"}, values)
	})
}

func TestTrimmedTransactionStaysOpenAfterTheLossOfAllCheckpoints(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		disk := vfs.NewMem()
		b := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) { o.FS = disk }})
		cl := b.Client()
		_, err := cl.EnsureTopic(t.Context(), "t", client.TopicPartitions(1))
		require.NoError(t, err)
		p, err := cl.NewTransactionalProducer(t.Context(), "billing")
		require.NoError(t, err)
		tx, err := p.Begin(t.Context())
		require.NoError(t, err)
		core := partitionOf(t, b.Broker).Core
		for range 2 {
			_, err = tx.Send(t.Context(), client.Message{Topic: "t", Value: []byte("open")})
			require.NoError(t, err)
			require.NoError(t, core.Log().Seal())
		}
		_, err = core.Retention().Trim(protocol.At(1), binding.Unlimited, retention.Erase)
		require.NoError(t, err)
		require.EqualValues(t, 1, core.Log().Start())
		b.Stop()

		f := snapshot(t, disk, ".")
		f.remove("0/*.state*")
		b = testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) { o.FS = f.disk(t) }})
		cl = b.Client()
		sendValue(t, cl, "plain")
		values, err := valuesOf(t, cl)
		require.NoError(t, err)
		require.Empty(t, values)

		testenv.Sleep(5 * time.Minute) // the coordinator aborts it
		values, err = valuesOf(t, cl)
		require.NoError(t, err)
		require.Equal(t, []string{"plain"}, values)
	})
}
