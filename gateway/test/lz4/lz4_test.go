package lz4

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"testing"

	pierrec "github.com/pierrec/lz4/v4"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/lz4"
	"github.com/millrace-mq/millrace/protocol"
)

var (
	encoders = map[string]protocol.BlockFunc{
		"millrace":   lz4.Encode,
		"pierrec":    new(pierrec.Compressor).CompressBlock,
		"pierrec-hc": (&pierrec.CompressorHC{Level: pierrec.Level1}).CompressBlock,
	}
	decoders = map[string]protocol.BlockFunc{"millrace": lz4.Decode, "pierrec": pierrec.UncompressBlock}
)

// events returns n JSON records of 1 KiB.
func events(r *rand.Rand, n int) (b []byte) {
	states := []string{"created", "paid", "packed", "shipped", "returned"}
	for range n {
		end := len(b) + 1024
		b = fmt.Appendf(b, `{"trace":"%016x","items":[`, r.Uint64())
		for len(b) < end {
			b = fmt.Appendf(b, `{"product":"sku-%d","quantity":%d,"price":%d.99,"currency":"EUR","status":%q},`,
				r.IntN(100000), r.IntN(9), r.IntN(200), states[r.IntN(len(states))])
		}
		b = b[:end]
	}
	return b
}

func FuzzEachCodecReadsTheOther(f *testing.F) {
	r := rand.New(rand.NewPCG(1, 2))
	f.Add(events(r, 80))
	for n := range 40 {
		noise := make([]byte, 1+n*n)
		for i := range noise {
			noise[i] = byte(r.Uint32())
		}
		f.Add(bytes.Repeat(noise, 1+n%4))
		f.Add(events(r, 3)[n:])
	}
	f.Fuzz(func(t *testing.T, value []byte) {
		var batch protocol.Batch
		require.NoError(t, batch.Add(make([]byte, 300+len(value)/100), value, nil)) // the key makes every frame shrink
		plain := batch.Seal()
		for writer, encode := range encoders {
			frame, ok := protocol.AppendLZ4(nil, plain, encode)
			require.True(t, ok, writer)
			for reader, decode := range decoders {
				got, err := protocol.AppendDecompressedWith(nil, frame, decode)
				require.NoError(t, err, "%s to %s", writer, reader)
				require.True(t, bytes.Equal(plain, got), "%s to %s", writer, reader)
			}
		}
	})
}

// BenchmarkCodecs takes turns among several batches, so that the processor cannot learn the branches of one.
func BenchmarkCodecs(b *testing.B) {
	const records = 256
	r, out := rand.New(rand.NewPCG(1, 2)), make([]byte, records<<10)
	for _, name := range []string{"millrace", "pierrec"} {
		var batches, blocks [][]byte
		for i := range 16 {
			batches = append(batches, events(r, records))
			n, err := encoders[name](batches[i], out)
			require.NoError(b, err)
			blocks = append(blocks, bytes.Clone(out[:n]))
		}
		measure := func(f protocol.BlockFunc, inputs [][]byte) func(*testing.B) {
			return func(b *testing.B) {
				for i := 0; b.Loop(); i++ {
					_, err := f(inputs[i%len(inputs)], out)
					require.NoError(b, err)
				}
				b.ReportMetric(float64(b.Elapsed())/float64(b.N)/records, "ns/record")
				b.ReportMetric(float64(len(blocks[0]))/records, "bytes/record")
			}
		}
		b.Run("encode/"+name, measure(encoders[name], batches))
		b.Run("decode/"+name, measure(decoders[name], blocks))
	}
}
