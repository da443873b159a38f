package partition

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/broker/partition/appender"
	"github.com/millrace-mq/millrace/internal/broker/seam"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// batchWithID returns a run of one message that has an ID.
func batchWithID(t *testing.T, prelude protocol.Prelude, id string) storage.Entry {
	batch := protocol.Batch{Prelude: prelude}
	batch.Prelude.MarkIDs(1)
	headers, err := protocol.Headers(nil).Append(protocol.IDHeader, []byte(id))
	require.NoError(t, err)
	require.NoError(t, batch.Add(nil, nil, headers))
	run, err := protocol.CheckRun(batch.Seal(), protocol.DefaultMessageBytes)
	require.NoError(t, err)
	return storage.Entry{Run: run}
}

// refusingWriter refuses the next append, as a leader without a quorum does.
type refusingWriter struct {
	seam.Writer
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
			p.rt.RaiseFormat = func() error { return nil }
			publish := func(id string) Receipt {
				entry := batchWithID(t, prelude, id)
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
