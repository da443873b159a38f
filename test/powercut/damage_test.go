package powercut

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

// frameAt is one frame of a segment file.
type frameAt struct {
	file   string
	pos    int64
	size   int64
	offset uint64
}

// framesOf lists the frames of the one topic below dir, by segment.
func framesOf(t testing.TB, dir string) (segments [][]frameAt) {
	files, err := filepath.Glob(filepath.Join(dir, "topics", "*", "0", "*.wal"))
	require.NoError(t, err)
	for _, name := range files {
		b, err := os.ReadFile(name)
		require.NoError(t, err)
		var list []frameAt
		for pos := int64(0); pos < int64(len(b)); {
			n, err := protocol.SizeStored(b[pos:], protocol.MaxDataFrame)
			if err != nil || n == 0 {
				break // what is prepared behind the last one
			}
			list = append(list, frameAt{name, pos, int64(n), protocol.HeaderOf(b[pos:]).Offset()})
			pos += int64(n)
		}
		segments = append(segments, list)
	}
	return segments
}

// harm is one way in which bytes change.
type harm struct {
	name string
	do   func(t testing.TB, f frameAt)
}

// patch changes n bytes at pos of a frame: it flips a bit of each, or makes them zeros.
func patch(pos, n int64, zero bool) func(testing.TB, frameAt) {
	return func(t testing.TB, f frameAt) {
		file, err := os.OpenFile(f.file, os.O_RDWR, 0)
		require.NoError(t, err)
		at := pos
		if at < 0 { // from the end
			at += f.size
		}
		b := make([]byte, min(n, f.size-at))
		_, err = file.ReadAt(b, f.pos+at)
		require.NoError(t, err)
		for i := range b {
			b[i] ^= 0x10
			if zero {
				b[i] = 0
			}
		}
		_, err = file.WriteAt(b, f.pos+at)
		require.NoError(t, err)
		require.NoError(t, file.Close())
	}
}

// harms are the fields of a frame, and larger stretches.
var harms = []harm{
	{"magic", patch(0, 1, false)},
	{"timestamp", patch(4, 1, false)},
	{"offset", patch(12, 1, false)},
	{"key size", patch(20, 1, false)},
	{"payload size, low", patch(25, 1, false)},
	{"payload size, high", patch(22, 1, false)},
	{"record count", patch(28, 1, false)},
	{"whole header", patch(0, protocol.HeaderSize, true)},
	{"body", patch(200, 1, false)},
	{"index in the tail", patch(-protocol.TailSize, 1, false)},
	{"check", patch(-1, 1, false)},
	{"whole frame", patch(0, 1<<20, true)},
}

// TestDamageIsNeverServedAndTakesNothingGoodAlong changes bytes of a frame in a sealed segment and in the one that is
// written, below a running broker and before its start. Who reads stops at the damage and is told its range; who
// skips it gets every other message as it was sent, and never a wrong byte.
func TestDamageIsNeverServedAndTakesNothingGoodAlong(t *testing.T) {
	for _, h := range harms {
		for _, live := range []bool{true, false} {
			t.Run(fmt.Sprintf("%s, live %v", h.name, live), func(t *testing.T) {
				t.Parallel()
				b := brokertest.Start(t)
				sent := publishSegments(t, b)
				if !live {
					b.Stop()
				}
				segments := framesOf(t, b.Dir())
				require.Greater(t, len(segments), 2)
				bad := map[uint64]bool{}
				last := segments[len(segments)-1]
				for _, f := range []frameAt{segments[0][len(segments[0])/2], segments[1][0], last[len(last)/2]} {
					h.do(t, f)
					bad[f.offset] = true
				}
				if !live {
					b.Restart(true)
				}
				skipDamage(t, b, sent, bad)
				b.Restart(false) // and a start after that finds nothing else
				skipDamage(t, b, sent, bad)
			})
		}
	}
}

// publishSegments sends messages that fill some segments, each in a frame of its own.
func publishSegments(t testing.TB, b *brokertest.Broker) (sent []string) {
	ctx := t.Context()
	c, err := client.Open(ctx, b.Addr())
	require.NoError(t, err)
	_, err = c.CreateTopic(ctx, "t", topics[loose][:1], false)
	require.NoError(t, err)
	p, err := c.NewProducer()
	require.NoError(t, err)
	for i := range 100 {
		v := fmt.Sprintf("%d.%s", i, strings.Repeat(string(rune('a'+i%26)), 1700))
		ack, err := p.Send(ctx, client.Message{Topic: "t", Value: []byte(v)})
		require.NoError(t, err)
		require.EqualValues(t, i, ack.Offset)
		sent = append(sent, v)
	}
	require.NoError(t, c.Close())
	return sent
}

// skipDamage reads everything.
func skipDamage(t testing.TB, b *brokertest.Broker, sent []string, bad map[uint64]bool) {
	ctx := t.Context()
	c, err := client.Open(ctx, b.Addr())
	require.NoError(t, err)
	defer func() { require.NoError(t, c.Close()) }()
	read := func(o ...client.ReadOption) (got map[uint64]string, first *client.CorruptError) {
		got = map[uint64]string{}
		for r, err := range c.Read(ctx, "t", append(o, client.From(protocol.Start), client.Until(protocol.At(uint64(len(sent)))))...) {
			if err != nil {
				var damage *client.CorruptError
				require.True(t, errors.As(err, &damage), "%v", err)
				if first == nil {
					first = damage
				}
				continue
			}
			require.Equal(t, sent[r.Offset], string(r.Value), "a wrong byte is served at %d", r.Offset)
			got[r.Offset] = string(r.Value)
		}
		return got, first
	}
	got, first := read()
	require.NotNil(t, first, "nobody is told")
	require.True(t, bad[first.From], "told of [%d, %d)", first.From, first.To)
	require.EqualValues(t, first.From, len(got), "it stops at the damage")
	got, _ = read(client.SkipCorrupt())
	for i := range uint64(len(sent)) {
		_, ok := got[i]
		require.Equal(t, !bad[i], ok, "offset %d, damaged: %v", i, bad)
	}
}
