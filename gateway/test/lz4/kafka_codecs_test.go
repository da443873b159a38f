package lz4

import (
	"bytes"
	"io"
	"math/rand/v2"
	"runtime"
	"slices"
	"testing"

	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/s2"
	"github.com/klauspost/compress/snappy"
	"github.com/klauspost/compress/snappy/xerial"
	pierrec "github.com/pierrec/lz4/v4"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol/kafkabatch"
)

// libraryEncoder is one way in which Kafka's clients compress a batch.
type libraryEncoder struct {
	name   string
	codec  kafkabatch.Codec
	encode func(plain []byte) []byte
}

func written(plain []byte, open func(io.Writer) io.WriteCloser) []byte {
	var out bytes.Buffer
	w := open(&out)
	if _, err := w.Write(plain); err != nil || w.Close() != nil {
		panic("a bytes.Buffer takes every write")
	}
	return out.Bytes()
}

func lz4Frame(plain []byte, options ...pierrec.Option) []byte {
	return written(plain, func(out io.Writer) io.WriteCloser {
		w := pierrec.NewWriter(out)
		if err := w.Apply(options...); err != nil {
			panic(err)
		}
		return w
	})
}

var libraryEncoders = []libraryEncoder{
	{"gzip", kafkabatch.Gzip, func(b []byte) []byte {
		return written(b, func(out io.Writer) io.WriteCloser { return gzip.NewWriter(out) })
	}},
	{"snappy", kafkabatch.Snappy, func(b []byte) []byte { return s2.EncodeSnappy(nil, b) }},
	{"snappy-better", kafkabatch.Snappy, func(b []byte) []byte { return s2.EncodeSnappyBetter(nil, b) }},
	{"xerial", kafkabatch.Snappy, func(b []byte) []byte { return xerial.Encode(nil, b) }},
	{"lz4", kafkabatch.LZ4, func(b []byte) []byte { return lz4Frame(b) }},
	{"lz4-64k", kafkabatch.LZ4, func(b []byte) []byte {
		return lz4Frame(b, pierrec.BlockSizeOption(pierrec.Block64Kb), pierrec.ChecksumOption(false))
	}},
	{"lz4-sized", kafkabatch.LZ4, func(b []byte) []byte {
		return lz4Frame(b, pierrec.BlockSizeOption(pierrec.Block256Kb), pierrec.SizeOption(uint64(len(b))))
	}},
}

func libraryDecode(codec kafkabatch.Codec, src []byte) ([]byte, error) {
	switch codec {
	case kafkabatch.Gzip:
		r, err := gzip.NewReader(bytes.NewReader(src))
		if err != nil {
			return nil, err
		}
		return io.ReadAll(r)
	case kafkabatch.Snappy:
		if len(src) == 16 && src[0] == 0x82 && src[1] == 'S' { // the library refuses a stream without a block
			return nil, nil
		}
		if bytes.HasPrefix(src, []byte("\x82SNAPPY\x00")) {
			return xerial.Decode(src)
		}
		return snappy.DecodeStrict(nil, src)
	}
	return io.ReadAll(pierrec.NewReader(bytes.NewReader(src)))
}

func requireReadsTheLibraries(t *testing.T, plain []byte) {
	for _, e := range libraryEncoders {
		packed := e.encode(plain)
		got, err := kafkabatch.Expand(nil, e.codec, packed, len(plain))
		require.NoError(t, err, e.name)
		require.True(t, bytes.Equal(plain, got), e.name)
		require.LessOrEqual(t, cap(got), len(plain), e.name)
		_, err = kafkabatch.Expand(got, e.codec, packed, len(plain)-1)
		require.ErrorIs(t, err, kafkabatch.ErrTooLarge, e.name)
		_, err = kafkabatch.Expand(got, e.codec, packed[:len(packed)-1], len(plain))
		require.Error(t, err, e.name)
	}
}

func TestKafkaCodecsReadWhatTheLibrariesWrite(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	noise := make([]byte, 100_000)
	_, _ = rand.NewChaCha8([32]byte{}).Read(noise) // never fails
	for _, plain := range [][]byte{{1}, events(r, 1), events(r, 300), make([]byte, 1<<20), noise, slices.Concat(noise, events(r, 70), noise)} {
		requireReadsTheLibraries(t, plain)
	}
	for size := 2; size <= 40; size++ { // every remainder of the stripes of LZ4's checksum
		got, err := kafkabatch.Expand(nil, kafkabatch.LZ4, lz4Frame(noise[:size]), size)
		require.NoError(t, err)
		require.Equal(t, noise[:size], got)
	}
}

func FuzzKafkaCodecsReadWhatTheLibrariesWrite(f *testing.F) {
	f.Add(events(rand.New(rand.NewPCG(1, 2)), 1), uint8(3))
	f.Fuzz(func(t *testing.T, piece []byte, repeats uint8) {
		requireReadsTheLibraries(t, append(bytes.Repeat(piece, int(repeats%8)), 0))
	})
}

// Consumers get a stored batch as it is, so their libraries must read whatever the broker has accepted.
func FuzzLibrariesReadWhatKafkaCodecsAccept(f *testing.F) {
	plain := append(events(rand.New(rand.NewPCG(1, 2)), 1), make([]byte, 500)...)
	for _, e := range libraryEncoders {
		f.Add(uint8(e.codec), e.encode(plain))
		f.Add(uint8(e.codec), e.encode(plain[:40]))
	}
	f.Fuzz(func(t *testing.T, number uint8, src []byte) {
		const limit = 1 << 16
		codec := kafkabatch.Codec(number)
		got, err := kafkabatch.Expand(nil, codec, src, limit)
		roomy, roomyErr := kafkabatch.Expand(make([]byte, 2*limit), codec, src, limit)
		require.Equal(t, err == nil, roomyErr == nil, "the verdict depends on the buffer")
		if err != nil {
			return
		}
		require.LessOrEqual(t, cap(got), limit)
		want, err := libraryDecode(codec, src)
		require.NoError(t, err)
		require.True(t, bytes.Equal(want, got) && bytes.Equal(want, roomy))
	})
}

func TestKafkaCodecsRefuseWhatSomeClientsCannotRead(t *testing.T) {
	plain := events(rand.New(rand.NewPCG(1, 2)), 100)
	wrongHeader := lz4Frame(plain)
	wrongHeader[6]++
	wrongContent := lz4Frame(plain)
	wrongContent[len(wrongContent)-1]++
	wrongCRC := libraryEncoders[0].encode(plain)
	wrongCRC[len(wrongCRC)-5]++
	largeBlock := lz4Frame(plain, pierrec.ChecksumOption(false))
	copy(largeBlock, "\x04\x22\x4d\x18\x60\x40\x82") // at most 64 KiB
	dependent := lz4Frame(plain[:100], pierrec.ChecksumOption(false))
	copy(dependent, "\x04\x22\x4d\x18\x40\x40\xc0")
	wrongSize := lz4Frame(plain, pierrec.SizeOption(uint64(len(plain))))
	copy(wrongSize[:15], lz4Frame(plain[:5], pierrec.SizeOption(5))) // the header

	//lint:ignore SA1019 the test needs S2's extensions of Snappy, which Kafka's clients cannot read
	extended := s2.Encode(nil, make([]byte, 1000))
	for codec, all := range map[kafkabatch.Codec][][]byte{
		kafkabatch.LZ4:    {wrongHeader, wrongContent, largeBlock, dependent, wrongSize, lz4Frame(plain, pierrec.BlockChecksumOption(true))},
		kafkabatch.Gzip:   {wrongCRC},
		kafkabatch.Snappy: {extended},
	} {
		for i, src := range all {
			_, err := kafkabatch.Expand(nil, codec, src, 1<<20)
			require.Error(t, err, "codec %d, input %d", codec, i)
		}
	}
}

func TestKafkaCodecsTakeNoMemoryForAFalseSize(t *testing.T) {
	gzipped := libraryEncoders[0].encode([]byte("a"))
	copy(gzipped[len(gzipped)-4:], "\x00\x00\x00\x04") // 64 MiB
	for codec, src := range map[kafkabatch.Codec][]byte{
		kafkabatch.Gzip:   gzipped,
		kafkabatch.Snappy: []byte("\x80\x80\x80\x20\x00a"),
		kafkabatch.LZ4:    []byte("\x04\x22\x4d\x18\x60\x70\x73\x03\x00\x00\x00\xf0\xff\xff\x00\x00\x00\x00"),
	} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		_, err := kafkabatch.Expand(nil, codec, src, 64<<20)
		runtime.ReadMemStats(&after)
		require.Error(t, err)
		require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(1<<20), "codec %d", codec)
	}
}

func BenchmarkKafkaCodecs(b *testing.B) {
	plain := events(rand.New(rand.NewPCG(1, 2)), 256)
	for _, e := range libraryEncoders {
		packed, scratch := e.encode(plain), make([]byte, 2*len(plain))
		b.Run(e.name, func(b *testing.B) {
			b.SetBytes(int64(len(plain)))
			for b.Loop() {
				if _, err := kafkabatch.Expand(scratch, e.codec, packed, len(scratch)); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
