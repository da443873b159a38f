package protocol_test

import (
	"bytes"
	"encoding/binary"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkabatch"
	"github.com/millrace-mq/millrace/test/wiretest"
)

var kafkaRecords = []wiretest.KafkaRecord{
	{Key: []byte("k"), Value: bytes.Repeat([]byte("value "), 100)},
	{Key: []byte{}, Value: []byte{}, Headers: []wiretest.KafkaHeader{{Name: []byte("a"), Value: []byte{}}, {Name: []byte("b")}}},
	{Headers: []wiretest.KafkaHeader{{Name: []byte("x-kafka-null"), Value: []byte("own")}}},
}

// plainKafkaRecords returns the plain form of kafkaRecords.
func plainKafkaRecords(t *testing.T) protocol.Frame {
	var b protocol.Batch
	for i, pairs := range [][]string{{}, {"a", "", "b", "", "x-kafka-null", "\x00\x01"}, {"x-kafka-null", "own", "x-kafka-null", ""}} {
		var headers protocol.Headers
		millis := binary.BigEndian.AppendUint64(nil, wiretest.KafkaFirstMillis+uint64(i))
		for pair := range slices.Chunk(append(pairs, "x-time", string(millis)), 2) {
			var err error
			headers, err = headers.Append(pair[0], []byte(pair[1]))
			require.NoError(t, err)
		}
		require.NoError(t, b.Add(kafkaRecords[i].Key, kafkaRecords[i].Value, headers))
	}
	return b.Seal()
}

func TestKafkaFrameHasThePlainFormOfItsRecords(t *testing.T) {
	want := plainKafkaRecords(t)
	for _, codec := range wiretest.KafkaCodecs {
		f := wiretest.KafkaFrame(codec, kafkaRecords...)
		sent := slices.Clone(f.KafkaBatch())
		_, err := protocol.CheckRun(f, protocol.DefaultMessageBytes)
		require.ErrorIs(t, err, protocol.Unsupported)

		run, err := protocol.CheckKafkaRun(f, protocol.DefaultMessageBytes)
		require.NoError(t, err)
		require.Equal(t, protocol.Run{Bytes: f, Frames: 1, Records: 3, Decompressed: uint32(len(want.Body()))}, run)
		_, err = protocol.CheckStored(f, protocol.MaxDataFrame)
		require.NoError(t, err)
		require.Equal(t, sent, f.KafkaBatch())
		require.Equal(t, len(want), f.DecompressedSize())
		plain, err := protocol.AppendDecompressed(nil, f)
		require.NoError(t, err)
		require.Equal(t, []byte(want), plain)

		rest, n, err := protocol.AppendSparse(nil, f, func(r *protocol.Record) bool { return r.Offset != 1 })
		require.NoError(t, err)
		require.Equal(t, 2, n)
		require.EqualValues(t, 2, protocol.Frame(rest).Live())
		require.Equal(t, codec != kafkabatch.None, protocol.Frame(rest).LZ4())

		for _, wrong := range []int{len(want.Body()) - 1, len(want.Body()) + 1} {
			binary.BigEndian.PutUint32(f.Body(), uint32(wrong))
			_, err = protocol.AppendDecompressed(nil, f)
			require.Error(t, err)
		}
	}
}

func TestKafkaRunIsRefused(t *testing.T) {
	encoded := wiretest.EncodeKafka(kafkaRecords...)
	batch := func() kafkabatch.Batch { return wiretest.KafkaBatch(kafkabatch.None, 3, encoded) }
	with := func(at int, value byte) []byte {
		b := batch()
		b[at] = value
		return wiretest.EncloseKafka(protocol.Prelude{}, wiretest.SealKafka(b))
	}
	of := func(codec kafkabatch.Codec, count int, records []byte) []byte {
		return wiretest.EncloseKafka(protocol.Prelude{}, wiretest.KafkaBatch(codec, count, records))
	}
	header := func(name, value []byte) []byte {
		return wiretest.KafkaFrame(kafkabatch.None, wiretest.KafkaRecord{Headers: []wiretest.KafkaHeader{{Name: name, Value: value}}})
	}
	var ids protocol.Prelude
	ids.MarkIDs(0)
	damaged := batch()
	damaged[kafkabatch.RecordsAt+20]++
	head, tail := protocol.EncloseKafka(nil, protocol.Prelude{}, batch(), 4)
	gzipped := wiretest.CompressKafka(kafkabatch.Gzip, encoded)
	for want, runs := range map[string][][]byte{
		"alone in its run": {
			bytes.Repeat(of(kafkabatch.None, 3, encoded), 2), wiretest.EncloseKafka(ids, batch()), plainKafkaRecords(t),
			wiretest.EncloseKafka(protocol.Prelude{Flags: protocol.FlagDeliverAt, DeliverAt: 1}, batch()),
			wiretest.EncloseKafka(protocol.Prelude{Opcode: protocol.ControlNoop}, batch()),
		},
		"CRC":                 {wiretest.EncloseKafka(protocol.Prelude{}, damaged)},
		"number of records":   {slices.Concat(head, []byte(batch()), tail[:])},
		"length is wrong":     {wiretest.EncloseKafka(protocol.Prelude{}, slices.Concat(make([]byte, 12), []byte(batch()[12:])))},
		"format":              {with(kafkabatch.MagicAt, 1)},
		"only a broker sets":  {with(kafkabatch.CheckedAt+1, 0x20), with(kafkabatch.CheckedAt+1, 0x08), with(kafkabatch.CheckedAt, 1)},
		"codec":               {of(kafkabatch.Zstd, 3, encoded)},
		"last offset":         {with(kafkabatch.LastAt+3, 3), of(kafkabatch.None, 0, nil)},
		"more than the 2":     {of(kafkabatch.None, 2, encoded)},
		"record 3 is malform": {of(kafkabatch.None, 4, encoded), of(kafkabatch.None, 6, bytes.Repeat(encoded, 2))},
		"record 0 is malform": {header(nil, nil)},
		"one gzip member":     {of(kafkabatch.Gzip, 3, bytes.Repeat(gzipped, 2))},
		"one LZ4 frame":       {of(kafkabatch.LZ4, 3, append(wiretest.CompressKafka(kafkabatch.LZ4, encoded), 0))},
		"header name":         {header(make([]byte, protocol.MaxHeaderName+1), nil)},
		"headers":             {header([]byte("h"), make([]byte, protocol.MaxHeaders-20))},
		"key":                 {wiretest.KafkaFrame(kafkabatch.None, wiretest.KafkaRecord{Key: make([]byte, protocol.MaxKey+1)})},
		"records of a Kafka batch": {
			wiretest.KafkaFrame(kafkabatch.LZ4, wiretest.KafkaRecord{Value: make([]byte, protocol.MaxDecompressed)}),
			wiretest.KafkaFrame(kafkabatch.None, make([]wiretest.KafkaRecord, protocol.MaxDecompressed/25+1)...), // only the plain form is too large
		},
	} {
		for i, run := range runs {
			_, err := protocol.CheckKafkaRun(run, protocol.DefaultMessageBytes)
			require.ErrorContains(t, err, want, "run %d", i)
		}
	}
	_, err := protocol.CheckKafkaRun(with(kafkabatch.CheckedAt+1, kafkabatch.TransactionalBit), protocol.DefaultMessageBytes)
	require.NoError(t, err)
}

func TestKafkaBatchCountsAgainstTheLimitAsItWasSent(t *testing.T) {
	large := wiretest.KafkaValues(strings.Repeat("x", 5000))
	for _, codec := range wiretest.KafkaCodecs {
		_, err := protocol.CheckKafkaRun(wiretest.KafkaFrame(codec, large...), 1024)
		if shrinks := codec == kafkabatch.Gzip || codec == kafkabatch.LZ4; shrinks {
			require.NoError(t, err)
		} else {
			require.ErrorIs(t, err, protocol.TooLarge)
		}
	}
}

// Whatever is accepted has a valid plain form of the declared size.
func FuzzKafkaRun(f *testing.F) {
	for _, codec := range wiretest.KafkaCodecs {
		f.Add(uint8(codec), uint8(3), wiretest.CompressKafka(codec, wiretest.EncodeKafka(kafkaRecords...)))
	}
	f.Fuzz(func(t *testing.T, codec, count uint8, records []byte) {
		frame := wiretest.EncloseKafka(protocol.Prelude{}, wiretest.KafkaBatch(kafkabatch.Codec(codec), int(count), records))
		if _, err := protocol.CheckKafkaRun(frame, protocol.DefaultMessageBytes); err != nil {
			_, err = protocol.AppendDecompressed(nil, frame)
			require.Error(t, err)
			return
		}
		plain, err := protocol.AppendDecompressed(nil, frame)
		require.NoError(t, err)
		require.Len(t, plain, frame.DecompressedSize())
		_, err = protocol.CheckFrame(plain, protocol.MaxDecompressed)
		require.NoError(t, err)
	})
}
