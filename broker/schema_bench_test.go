package broker

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/schemawire"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// BenchmarkSchemaAppend appends runs of 100 valid values of 200 bytes, to a topic with a schema and to one without.
func BenchmarkSchemaAppend(b *testing.B) {
	for _, schema := range []string{"", `{"required":["id"],"properties":{"id":{"type":"integer"},"note":{"maxLength":200}}}`} {
		b.Run(fmt.Sprintf("schema=%t", schema != ""), func(b *testing.B) {
			dir, err := vfs.OS(b.TempDir())
			require.NoError(b, err)
			broker := open(b, Options{FS: dir, Now: func() int64 { return time.Now().UnixNano() }, Upkeep: time.Hour,
				Topic: protocol.TopicSettings{{ID: protocol.SettingDurability, Value: uint64(protocol.LevelWritten)}}})
			p := obtain(b, broker, "t")
			if schema != "" {
				_, err := broker.PutSchema(b.Context(), "t", &schemawire.Put{Document: schema})
				require.NoError(b, err)
			}
			var batch protocol.Batch
			for i := range 100 {
				require.NoError(b, batch.Add(nil, fmt.Appendf(nil, `{"id":%d,"note":"%180d"}`, 100+i, i), nil))
			}
			run, err := protocol.CheckRun(batch.Seal(), protocol.DefaultMessageBytes)
			require.NoError(b, err)
			entries, receipts := []storage.Entry{{Run: run}}, []partition.Receipt{}
			b.SetBytes(int64(len(run.Bytes)))
			b.ReportAllocs()
			for b.Loop() {
				if receipts = p.AppendOnce(entries, false, receipts[:0]); receipts[0].Err != nil {
					b.Fatal(receipts[0].Err)
				}
			}
		})
	}
}
