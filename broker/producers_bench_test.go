package broker

import (
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// BenchmarkAppend verifies and appends runs of frames × records of 100 bytes, with producer fields and
// without: the bytes are as many. What the network costs is left out.
func BenchmarkAppend(b *testing.B) {
	for _, size := range []struct{ frames, records int }{{24, 100}, {1000, 1}, {1, 1}} {
		for _, flags := range []uint8{0, protocol.FlagProducer} {
			b.Run(fmt.Sprintf("%dx%d/producer=%t", size.frames, size.records, flags != 0), func(b *testing.B) { benchAppend(b, size.frames, size.records, flags) })
		}
	}
}

func benchAppend(b *testing.B, frames, records int, flags uint8) {
	dir, err := vfs.OS(b.TempDir())
	require.NoError(b, err)
	o := Options{FS: dir, Now: func() int64 { return time.Now().UnixNano() }, Upkeep: time.Hour,
		Topic: protocol.TopicSettings{{ID: protocol.SettingDurability, Value: uint64(protocol.LevelWritten)}}}
	p := obtain(b, open(b, o), "t")
	const fields = 14 // bytes
	batch := protocol.Batch{Prelude: protocol.Prelude{Flags: flags, ProducerID: 7 * uint64(flags)}}
	for i := range records {
		value := 92
		if flags == 0 && i == 0 {
			value += fields
		}
		require.NoError(b, batch.Add(nil, make([]byte, value), nil))
	}
	var all []byte
	for range frames {
		all = append(all, batch.Seal()...)
	}
	run, err := protocol.CheckRun(slices.Clone(all), protocol.DefaultMessageBytes)
	require.NoError(b, err)
	entries := []storage.Entry{{Run: run}}
	var receipts []partition.Receipt
	next, size := uint32(0), len(all)/frames
	b.SetBytes(int64(len(all)))
	b.ReportAllocs()
	for b.Loop() {
		for at := protocol.HeaderSize + protocol.PreludeSize + 10; flags != 0 && at < len(all); at += size {
			binary.BigEndian.PutUint32(run.Bytes[at:], next)
			next += uint32(records)
		}
		if _, err := protocol.CheckRun(all, protocol.DefaultMessageBytes); err != nil {
			b.Fatal(err)
		}
		receipts = p.AppendOnce(entries, false, receipts[:0])
		if receipts[0].Err != nil || receipts[0].Parts != nil {
			b.Fatal(receipts[0])
		}
	}
	b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N*frames), "ns/frame")
	b.StopTimer()
	require.NoError(b, p.Log().Sync(context.Background()))
}
