package forward

import (
	"bytes"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/nodeop"
)

// recorder is a Client that keeps what it is sent, and where the write side was given up.
type recorder struct {
	sent     []byte
	held     bool
	released []int
}

func (r *recorder) Origin() Origin  { return Origin{} }
func (r *recorder) LastRun() uint64 { return 0 }
func (r *recorder) Abort(error)     {}
func (r *recorder) Acquire() bool {
	if r.held {
		panic("the write side was acquired twice")
	}
	r.held = true
	return true
}

func (r *recorder) Write(b []byte) error {
	if !r.held {
		panic("a write without the write side")
	}
	r.sent = append(r.sent, b...)
	return nil
}

func (r *recorder) Release() { r.held, r.released = false, append(r.released, len(r.sent)) }

// feed passes stream to take in pieces of random sizes, as pipe does.
func feed(t *testing.T, random *rand.Rand, stream []byte, take func([]byte) (int, error)) {
	t.Helper()
	var buffered []byte
	for len(stream) > 0 {
		n := min(len(stream), 1+random.IntN(1<<random.IntN(10)))
		buffered, stream = append(buffered, stream[:n]...), stream[n:]
		used, err := take(buffered)
		require.NoError(t, err)
		buffered = buffered[used:]
		require.Less(t, len(buffered), protocol.HeaderSize)
	}
}

func filler(random *rand.Rand, most int) []byte {
	b := make([]byte, random.IntN(most))
	for i := range b {
		b[i] = byte(random.Uint32())
	}
	return b
}

// However the bytes arrive, the client gets exactly its frames, and other writers get a turn only between frames.
func TestDownstreamKeepsFramesWhole(t *testing.T) {
	for seed := range uint64(200) {
		random := rand.New(rand.NewPCG(seed, 0))
		client := &recorder{}
		l := &leaderLink{session: New(Options{}).NewSession(client), calls: make(map[uint64]func([]byte, error))}
		var stream, want []byte
		boundaries := map[int]bool{}
		for id := range uint64(40) {
			var h protocol.Header
			body, own := filler(random, 300), false
			switch random.IntN(4) {
			case 0:
				h.PutDeliver(1, 0, 0, id, uint32(len(body)))
			case 1:
				h.PutAck(protocol.LevelQuorum, protocol.OK, 1, id, 1, len(body))
			case 2:
				h.PutResponse(protocol.OpSubscribe, protocol.OK, 0, id, 0, len(body))
			case 3:
				h.PutResponse(nodeop.Fence, protocol.OK, 0, id, 0, len(body))
				before := len(want)
				own, l.calls[id] = true, func(payload []byte, err error) {
					require.NoError(t, err)
					require.True(t, bytes.Equal(body, payload), "seed %d", seed)
					require.Len(t, client.sent, before, "a fence ends after the earlier answers were written; seed %d", seed)
					require.False(t, client.held)
				}
			}
			stream = append(append(stream, h[:]...), body...)
			if !own {
				want = append(append(want, h[:]...), body...)
				boundaries[len(want)] = true
			}
		}
		feed(t, random, stream, (&downstream{link: l}).take)
		require.Equal(t, want, client.sent, "seed %d", seed)
		require.Empty(t, l.calls)
		require.False(t, client.held)
		for _, at := range client.released {
			require.True(t, boundaries[at], "seed %d: released at byte %d", seed, at)
		}
	}
}

// Wherever links break, a HermitMQ consumer gets every byte once.
func TestLegacyStreamResumesAtTheByte(t *testing.T) {
	for seed := range uint64(200) {
		random := rand.New(rand.NewPCG(seed, 1))
		var log []byte
		starts := map[uint64]int{}
		offset := uint64(7)
		for range 20 {
			var h protocol.Header
			body, records := filler(random, 200), 1+random.Uint32N(3)
			h.PutLegacy(1, offset, 0, uint32(len(body)), records)
			starts[offset] = len(log)
			log, offset = append(append(log, h[:]...), body...), offset+uint64(records)
		}
		client := &recorder{}
		stream := legacyStream{session: New(Options{}).NewSession(client)}
		for len(client.sent) < len(log) {
			rest := log
			if from := stream.rewind(); from != nil {
				require.Contains(t, starts, *from)
				rest = log[starts[*from]:]
			}
			feed(t, random, rest[:min(len(rest), random.IntN(400))], stream.take)
		}
		require.Equal(t, log, client.sent, "seed %d", seed)
	}
}

func TestLegacyStreamDoesNotSpliceTwoMessages(t *testing.T) {
	frame := func(offset uint64) []byte {
		var h protocol.Header
		h.PutLegacy(1, offset, 0, 4, 1)
		return append(h[:], "body"...)
	}
	stream := legacyStream{session: New(Options{}).NewSession(&recorder{})}
	_, err := stream.take(frame(3)[:protocol.HeaderSize+2])
	require.NoError(t, err)
	require.EqualValues(t, 3, *stream.rewind())
	_, err = stream.take(frame(9)) // retention removed offset 3 meanwhile
	require.ErrorIs(t, err, errClient)
}

func TestALinkThatCarriesHeartbeatsIsPingedOnlyWhenOneIsUnanswered(t *testing.T) {
	const review = 250 * time.Millisecond
	l := &leaderLink{session: New(Options{}).NewSession(&recorder{})}
	d, now := downstream{link: l}, time.Unix(1e9, 0)
	pinged := func(reviews int) (pings int) {
		for range reviews {
			now = now.Add(review)
			if ping, _ := l.probe.step(now, time.Second); ping {
				pings++
			}
		}
		return pings
	}
	var answer protocol.Header
	answer.PutResponse(protocol.OpGroupHeartbeat, protocol.OK, 0, 1, 0, 0)
	for beat := range 10 {
		l.probe.received()
		_, err := d.take(answer[:])
		require.NoError(t, err)
		if pings := pinged(int(2 * time.Second / review)); beat > 2 { // the link is idle by then
			require.Zero(t, pings)
		}
	}
	l.probe.ahead.Add(protocol.HeaderSize)
	require.Equal(t, 1, pinged(1))
}
