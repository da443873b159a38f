package session

import (
	"bytes"
	"context"
	"encoding/binary"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/annotate"
)

// replayBegin is when the recordings of these tests began.
var replayBegin = time.Date(2026, 11, 30, 10, 0, 0, 0, time.UTC)

func build(t testing.TB, line string) []byte {
	t.Helper()
	words, err := annotate.Words(line)
	require.NoError(t, err)
	b, err := annotate.Build(words, replayBegin)
	require.NoError(t, err)
	return b
}

// recorded makes a session of lines: > is of the client, < of the broker.
func recorded(t testing.TB, lines ...string) []byte {
	t.Helper()
	var out bytes.Buffer
	w, err := NewWriter(&out, Head{Started: replayBegin})
	require.NoError(t, err)
	require.NoError(t, w.Write(Chunk{Kind: Opened, Connection: 1}))
	for _, line := range lines {
		kind := FromClient
		if line[0] == '<' {
			kind = FromBroker
		}
		require.NoError(t, w.Write(Chunk{Kind: kind, Connection: 1, Bytes: build(t, line[2:])}))
	}
	require.NoError(t, w.Write(Chunk{Kind: ClientClosed, Connection: 1}))
	require.NoError(t, w.Flush())
	return out.Bytes()
}

// broker is a fake that responds with the given lines in order, and returns the frames it received.
func broker(t *testing.T, answers ...string) (addr string, came chan []byte) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	came = make(chan []byte, 100)
	done := make(chan struct{})
	go func() {
		defer close(done)
		c, err := l.Accept()
		if err != nil {
			return
		}
		in := protocol.NewReader(c)
		for {
			f, err := in.Next()
			if err != nil {
				break
			}
			came <- bytes.Clone(f)
			if m := protocol.Magic(f[0]); m == protocol.MagicProduce || len(answers) == 0 {
				continue // its frames follow
			}
			_, _ = c.Write(build(t, answers[0]))
			answers = answers[1:]
		}
		_ = c.Close()
	}()
	t.Cleanup(func() { _ = l.Close(); <-done })
	return l.Addr().String(), came
}

func dialing(addr string) func(context.Context) (net.Conn, error) {
	return func(ctx context.Context) (net.Conn, error) { return (&net.Dialer{}).DialContext(ctx, "tcp", addr) }
}

func play(t *testing.T, b []byte, addr string, places bool) ReplayResult {
	t.Helper()
	r, err := Replay(context.Background(), bytes.NewReader(b), ReplayOptions{Dial: dialing(addr), Patience: 2 * time.Second, Places: places, Now: func() time.Time { return replayBegin.Add(24 * time.Hour) }})
	require.NoError(t, err)
	return r
}

// Handles, tickets and times are replaced, and the checksum remains valid.
func TestRecordedIDsAreTranslated(t *testing.T) {
	b := recorded(t, "> OPEN key=t", "< RESPONSE opcode=OPEN correlation=1 handle=1 partitions=1 end=5",
		"> PRODUCE handle=1 value=x deliverAt=+1h", "< ACK handle=1 flags=ticket offset=30 records=1",
		"> SCHEDULE_MOVE key=t index=30 due=+2h correlation=2", "< RESPONSE opcode=SCHEDULE_MOVE correlation=2 done=true")
	addr, came := broker(t, "RESPONSE opcode=OPEN correlation=1 handle=9 partitions=1 end=6", "ACK handle=9 flags=ticket offset=77 records=1", "RESPONSE opcode=SCHEDULE_MOVE correlation=2 done=true")
	r := play(t, b, addr, false)
	require.Empty(t, r.Differences)
	require.Equal(t, 3, r.Compared)
	require.Equal(t, build(t, "OPEN key=t"), <-came)
	require.EqualValues(t, 9, protocol.HeaderOf(<-came).Handle())
	f := <-came
	_, err := protocol.CheckStored(f, 1<<20)
	require.NoError(t, err)
	move := <-came
	require.EqualValues(t, 77, binary.BigEndian.Uint64(move[protocol.HeaderSize+1+4:]), "the ticket")
	require.EqualValues(t, replayBegin.Add(26*time.Hour).UnixNano(), binary.BigEndian.Uint64(move[protocol.HeaderSize+1+4+8:]))
	require.EqualValues(t, replayBegin.Add(25*time.Hour).UnixNano(), protocol.Frame(f).Prelude().DeliverAt)
}

func TestOnlyMaskedFieldsMayDiffer(t *testing.T) {
	b := recorded(t, "> OPEN key=t", "< RESPONSE opcode=OPEN correlation=1 handle=1 partitions=1 end=5 maxMessage=9", "> TOPIC_LIST correlation=2", "< RESPONSE opcode=TOPIC_LIST correlation=2 items[0].name=t")
	answers := []string{"RESPONSE opcode=OPEN correlation=1 handle=1 partitions=1 end=6 maxMessage=9", "RESPONSE opcode=TOPIC_LIST correlation=2 items[0].name=u items[1].name=v"}
	addr, _ := broker(t, answers...)
	r := play(t, b, addr, false)
	require.Equal(t, 2, r.Compared)
	require.Equal(t, 4, r.Masked, "the end of a partition, and what is free of the second item")
	var fields []string
	for _, d := range r.Differences {
		fields = append(fields, d.Field)
	}
	require.Contains(t, fields, "items[0].name")
	require.Contains(t, fields, "items[1].name")
	require.Contains(t, fields, "items.count")
	addr, _ = broker(t, answers...)
	strict := play(t, b, addr, true)
	require.Len(t, strict.Differences, len(r.Differences)+1+1, "the end, and records of items[1]")
}

// Two messages in one frame equal the same messages in two frames.
func TestMessageComparisonIgnoresFraming(t *testing.T) {
	one, two := build(t, "DATA records[0].value=a"), build(t, "DATA records[0].value=b offset=1")
	both := build(t, "DATA records[0].value=a records[1].value=b")
	items := func(frames ...[]byte) (list []item) {
		r := &reader{}
		for _, f := range frames {
			var h protocol.Header
			h.PutDeliver(4, 0, 0, 2, uint32(len(f)))
			list = append(append(list, r.take(h[:])...), r.take(f)...)
		}
		return list
	}
	require.Equal(t, items(one, two), items(both))
	require.Len(t, items(both), 2)
	require.Empty(t, items(build(t, "DATA prelude.opcode=NOOP")), "control records are no messages")

	r := &reader{}
	require.Empty(t, r.take(build(t, "DELIVER subscription=4 flags=leases leases[0].lease=8 leases[0].base=1 leases[0].records=1")))
	got := r.take(both)
	require.Len(t, got, 1, "of a queue's run those that are leased")
	require.Equal(t, "lease", got[0].fields[1].kind)
	require.EqualValues(t, 8, got[0].fields[1].number)
}

func TestInvalidBytesKeepTheirOrder(t *testing.T) {
	rec, err := load(bytes.NewReader(recorded(t, "> OPEN key=t", "> raw hex:7f", "< GOAWAY status=UNSUPPORTED", "> PING")))
	require.NoError(t, err)
	var kinds []Kind
	var frames []bool
	for _, s := range rec.steps {
		kinds, frames = append(kinds, s.kind), append(frames, s.frame)
	}
	require.Equal(t, []Kind{Opened, FromClient, FromClient, FromBroker, FromClient, ClientClosed}, kinds)
	require.Equal(t, []bool{false, true, false, true, false, false}, frames, "and what follows goes as it came")
}

func FuzzLoad(f *testing.F) {
	f.Add(recorded(f, "> OPEN key=t", "< RESPONSE opcode=OPEN correlation=1", "> raw hex:7f"))
	f.Fuzz(func(t *testing.T, b []byte) {
		rec, err := load(bytes.NewReader(b))
		if err != nil {
			return
		}
		r := &reader{}
		for _, s := range rec.steps {
			if s.frame {
				r.take(s.bytes)
			}
		}
	})
}
