package partition

import (
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/partition/log/appender"
	"github.com/millrace-mq/millrace/broker/partition/producers/producerstate"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// batchWithIDs returns a run of one frame, with a message for each ID.
func batchWithIDs(t *testing.T, prelude protocol.Prelude, ids ...string) storage.Entry {
	batch := protocol.Batch{Prelude: prelude}
	batch.Prelude.MarkIDs(1)
	for _, id := range ids {
		headers, err := protocol.Headers(nil).Append(protocol.IDHeader, []byte(id))
		require.NoError(t, err)
		require.NoError(t, batch.Add(nil, nil, headers))
	}
	run, err := protocol.CheckRun(batch.Seal(), protocol.DefaultMessageBytes)
	require.NoError(t, err)
	return storage.Entry{Run: run}
}

// refusingWriter refuses the next append, as a leader without a quorum does.
type refusingWriter struct {
	clusterapi.Writer
	refusal error
}

func (w *refusingWriter) Append(entries []storage.Entry, sync bool) (storage.End, error) {
	if err := w.refusal; err != nil {
		w.refusal = nil
		return storage.End{}, err
	}
	return w.Writer.Append(entries, sync)
}

// Otherwise the retry would be acknowledged as a duplicate of a message that was never stored.
func TestAFailedAppendKeepsNoMessageID(t *testing.T) {
	for name, prelude := range map[string]protocol.Prelude{
		"immediate": {},
		"delayed":   {Flags: protocol.FlagDeliverAt, DeliverAt: uint64(time.Hour)},
	} {
		t.Run(name, func(t *testing.T) {
			p := openPartition(t)
			publish := func(id string) Receipt {
				entry := batchWithIDs(t, prelude, id)
				if prelude.DeliverAt != 0 {
					return p.ScheduleOnce(&entry, false)
				}
				return p.AppendOnce([]storage.Entry{entry}, false, nil)[0]
			}
			require.NoError(t, publish("earlier").Err)
			written := p.log.Written().Index
			p.appender.Start(&refusingWriter{appender.Standalone(p.log), protocol.NoQuorum})

			require.ErrorIs(t, publish("a").Err, protocol.NoQuorum)
			require.Equal(t, written, p.log.Written().Index)

			retry := publish("a")
			require.NoError(t, retry.Err)
			require.Empty(t, retry.Parts, "it is no duplicate")
			require.Equal(t, written+1, p.log.Written().Index)
			for _, id := range []string{"earlier", "a"} {
				require.True(t, publish(id).Parts[0].Duplicate, id)
			}
		})
	}
}

func TestOnlyTheNewMessagesOfARunWithIDsAreStored(t *testing.T) {
	p := openPartition(t)
	publish := func(frames ...[]string) Receipt {
		var bytes []byte
		for _, ids := range frames {
			bytes = append(bytes, batchWithIDs(t, protocol.Prelude{}, ids...).Run.Bytes...)
		}
		run, err := protocol.CheckRun(bytes, protocol.DefaultMessageBytes)
		require.NoError(t, err)
		receipt := p.AppendOnce([]storage.Entry{{Run: run}}, false, nil)[0]
		require.NoError(t, receipt.Err)
		return receipt
	}
	publish([]string{"a", "b"})
	before := p.log.Written().Index

	receipt := publish([]string{"a", "b"}, []string{"c", "a", "d"}, []string{"e"})

	require.Equal(t, []producerstate.Part{
		{Base: 0, Records: 2, Duplicate: true},
		{Base: 2, Records: 1},
		{Base: 0, Records: 1, Duplicate: true},
		{Base: 3, Records: 2},
	}, receipt.Parts)
	var stored [][]string
	for index := before + 1; index <= p.log.Written().Index; index++ {
		f, err := p.log.ReadFrame(index, nil)
		require.NoError(t, err)
		var ids []string
		for it := protocol.Records(f); it.Next(); {
			id, _ := it.Record.Headers.Get(protocol.IDHeader)
			ids = append(ids, string(id))
		}
		stored = append(stored, ids)
	}
	require.Equal(t, [][]string{{"c", "d"}, {"e"}}, stored)
	require.EqualValues(t, 3, p.rt.Counts.IDRepeats.Load())
}

func TestARunBeyondMaxIDsKeepsNoneOfItsIDs(t *testing.T) {
	p := openPartitionWith(t, vfs.NewMem(), 0, protocol.TopicSettings{{ID: protocol.SettingMaxIDs, Value: 2}})
	publish := func(ids ...string) Receipt {
		return p.AppendOnce([]storage.Entry{batchWithIDs(t, protocol.Prelude{}, ids...)}, false, nil)[0]
	}
	require.NoError(t, publish("a").Err)
	require.ErrorIs(t, publish("b", "c").Err, protocol.Quota)
	require.Equal(t, Receipt{Index: 2}, publish("b"))
	require.Equal(t, 2, p.RememberedIDs())
	require.NoError(t, publish("a", "b").Err, "repeats are never refused")
}

func TestOnlyMemoryLimitsIDsByDefault(t *testing.T) {
	p := openPartition(t)
	const perRun = 20_000
	ids := make([]string, perRun)
	for run := 0; p.RememberedIDs() <= p.topic.Settings().MaxIDs; run++ {
		for i := range ids {
			ids[i] = strconv.Itoa(run*perRun + i)
		}
		require.NoError(t, p.AppendOnce([]storage.Entry{batchWithIDs(t, protocol.Prelude{}, ids...)}, false, nil)[0].Err)
	}
}
