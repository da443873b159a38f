package released_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/internal/broker/partition/released"
	"github.com/millrace-mq/millrace/internal/message/cronwire"
	"github.com/millrace-mq/millrace/internal/testenv"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// run calls test with the first partition of a new topic, as Topic.Cron and as Topic.Partition return it.
func run(t *testing.T, test func(t *testing.T, p *released.Partition, public *broker.Partition)) {
	testenv.Run(t, func(t *testing.T) {
		b, err := broker.Open(broker.Options{FS: vfs.NewMem(), Now: func() int64 { return time.Now().UnixNano() }})
		require.NoError(t, err)
		defer func() { require.NoError(t, b.Close()) }()
		topic, err := b.Obtain("jobs")
		require.NoError(t, err)
		p, err := topic.Cron()
		require.NoError(t, err)
		again, err := topic.Cron()
		require.NoError(t, err)
		require.Same(t, p, again)
		test(t, p, topic.Partitions()[0])
	})
}

func message(t *testing.T, prelude protocol.Prelude) protocol.Run {
	batch := protocol.Batch{Prelude: prelude}
	require.NoError(t, batch.Add(nil, []byte("v"), nil))
	run, err := protocol.CheckRun(batch.Seal(), protocol.DefaultMessageBytes)
	require.NoError(t, err)
	return run
}

func publish(t *testing.T, p *released.Partition, messages int) {
	for range messages {
		end, err := p.Append([]storage.Entry{{Run: message(t, protocol.Prelude{})}}, true)
		require.NoError(t, err)
		require.NoError(t, p.WaitDurable(t.Context(), end.Index))
	}
}

func TestReleasedContinueFlowTakesOverTheCounters(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b, err := broker.Open(broker.Options{FS: vfs.NewMem(), Now: func() int64 { return time.Now().UnixNano() }})
		require.NoError(t, err)
		defer func() { require.NoError(t, b.Close()) }()
		open := func(name string) *released.Partition {
			topic, err := b.Obtain(name)
			require.NoError(t, err)
			p, err := topic.Cron()
			require.NoError(t, err)
			return p
		}
		earlier, later := open("earlier"), open("later")
		later.ContinueFlow(earlier)
		require.Same(t, earlier.Flow(), later.Flow())
	})
}

func TestReleasedMethodsPublishAndRead(t *testing.T) {
	run(t, func(t *testing.T, p *released.Partition, public *broker.Partition) {
		publish(t, p, 3)
		require.EqualValues(t, 3, p.Visible().Offset)
		require.Equal(t, p.Visible(), p.Stable())
		require.Equal(t, public.Info(), p.Info())

		last, err := p.Resolve(protocol.Last(1))
		require.NoError(t, err)
		require.EqualValues(t, 2, last)
		_, err = p.Resolve(protocol.At(9))
		require.Error(t, err)
		stop, err := p.ResolveStop(protocol.At(9))
		require.NoError(t, err)
		require.EqualValues(t, 9, stop)

		cursor, err := p.Seek(last)
		require.NoError(t, err)
		section, err := p.Next(&cursor, protocol.NoStop, 1)
		require.NoError(t, err)
		section.Release()
		require.EqualValues(t, 3, cursor.Offset)

		it, err := p.Trim(protocol.End, false)
		require.NoError(t, err)
		require.EqualValues(t, 3, it.Records)
		require.EqualValues(t, 3, p.Start())
	})
}

func TestReleasedMethodsKeepGroups(t *testing.T) {
	run(t, func(t *testing.T, p *released.Partition, public *broker.Partition) {
		publish(t, p, 3)
		require.NoError(t, p.Commit(t.Context(), "g", 1))
		_, err := p.Own(&protocol.OwnerRecord{Group: "g", Member: 1, Epoch: 1})
		require.NoError(t, err)
		require.EqualValues(t, 1, p.GroupState("g").Committed)
		require.ErrorIs(t, p.Commit(t.Context(), "g", 2), protocol.Fenced)

		index, err := p.OwnFrom(&protocol.OwnerRecord{Group: "g", Member: 2, Epoch: 2}, 3)
		require.NoError(t, err)
		require.NoError(t, p.WaitDurable(t.Context(), index))
		require.EqualValues(t, 3, p.GroupState("g").Committed)
		require.EqualValues(t, 2, p.GroupEpoch("g"))
		require.Len(t, p.Owners(), 1)
		require.Equal(t, p.Owners(), public.Owners())
	})
}

func TestReleasedMethodsKeepDelayedMessages(t *testing.T) {
	run(t, func(t *testing.T, p *released.Partition, _ *broker.Partition) {
		due := time.Now().Add(time.Hour).UnixNano()
		delayed := protocol.Prelude{Flags: protocol.FlagDeliverAt, DeliverAt: uint64(due)}
		moved, _, err := p.Schedule(message(t, delayed), true)
		require.NoError(t, err)
		cancelled, _, err := p.Schedule(message(t, delayed), true)
		require.NoError(t, err)

		done, err := p.CancelScheduled(t.Context(), cancelled)
		require.NoError(t, err)
		require.True(t, done)
		done, err = p.MoveScheduled(t.Context(), moved, time.Now().UnixNano())
		require.NoError(t, err)
		require.True(t, done)
		testenv.Sleep(time.Second)
		require.EqualValues(t, 1, p.Visible().Offset)
	})
}

func TestReleasedMethodsKeepRecurringSchedules(t *testing.T) {
	run(t, func(t *testing.T, p *released.Partition, _ *broker.Partition) {
		reply, err := p.PutCron(t.Context(), &cronwire.Spec{Name: "s", Expression: "@every 1s"})
		require.NoError(t, err)
		require.True(t, reply.Created)
		testenv.Sleep(2500 * time.Millisecond)
		require.EqualValues(t, 2, p.Visible().Offset)

		_, err = p.PauseCron(t.Context(), "s", true)
		require.NoError(t, err)
		page, err := p.Crons(t.Context(), &cronwire.List{})
		require.NoError(t, err)
		require.Len(t, page.Items, 1)
		require.True(t, page.Items[0].Paused)

		require.NoError(t, p.DeleteCron(t.Context(), "s"))
		schedules, _ := p.CronCounts()
		require.Zero(t, schedules)
	})
}
