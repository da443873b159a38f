package kafka

import (
	"bytes"
	"io"
	"net"
	"runtime"
	"testing"
	"testing/synctest"
	"weak"

	"github.com/klauspost/compress/gzip"
	"github.com/pierrec/lz4/v4"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/test/testenv"
)

// The budget gives released bytes to other requests, so the process must not keep them too.

// requireCollected collects garbage once, which leaves the contents of a sync.Pool alive.
func requireCollected(t *testing.T, memory weak.Pointer[byte]) {
	t.Helper()
	runtime.GC()
	require.Nil(t, memory.Value())
}

func TestCursorReleasesAServedDelivery(t *testing.T) {
	_, cursors := withCompressedBacklogs(t, 1, 1, 1000)
	cur := cursors[0]
	frames := weak.Make(&cur.queue[0].Frames[0])

	var out fetchedBatches
	cur.take(&out, minWindow)
	require.Positive(t, out.size)
	out.release()

	requireCollected(t, frames)
	runtime.KeepAlive(cur)
}

func TestProduceReleasesTheRunOfAnAnsweredBatch(t *testing.T) {
	s, _ := sharingServer(DefaultMemory)
	p := &produceCall{x: &exchange{conn: &conn{server: s}}}
	var b batch
	var err error
	b.buffer, err = p.x.borrow(t.Context(), largestReused+1) // too large for a pool
	require.NoError(t, err)
	b.Bytes = b.buffer.bytes[:1]
	run := weak.Make(&b.Bytes[0])

	p.releaseRun(&b)

	requireCollected(t, run)
	runtime.KeepAlive(&b)
}

func TestABlockedResponseReleasesItsRequest(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s, _ := sharingServer(DefaultMemory)
		near, far := net.Pipe()
		defer far.Close()
		x := &exchange{conn: &conn{server: s, nc: near}, r: kmsg.NewPtrProduceResponse()}
		request := new([1000]byte)
		records := weak.Make(&request[0])
		x.finish = func() error {
			runtime.KeepAlive(request)
			return nil
		}
		go func() { assert.ErrorIs(t, x.respond(), io.ErrClosedPipe) }()
		synctest.Wait()

		requireCollected(t, records)
		runtime.KeepAlive(x)
	})
}

func TestPooledDecodersReleaseTheirInput(t *testing.T) {
	writers := map[codec]func(io.Writer) io.WriteCloser{
		codecGzip: func(to io.Writer) io.WriteCloser { return gzip.NewWriter(to) },
		codecLZ4: func(to io.Writer) io.WriteCloser {
			w := lz4.NewWriter(to)
			require.NoError(t, w.Apply(lz4.BlockChecksumOption(true))) // expandLZ4Blocks leaves it to the library
			return w
		},
	}
	for sent, newWriter := range writers {
		var compressed bytes.Buffer
		w := newWriter(&compressed)
		_, err := io.WriteString(w, "the records of a batch")
		require.NoError(t, err)
		require.NoError(t, w.Close())
		request := bytes.Clone(compressed.Bytes())
		input := weak.Make(&request[0])

		records, err := codecs[sent](make([]byte, 0, 100), request)
		require.NoError(t, err)
		require.Equal(t, "the records of a batch", string(records))

		requireCollected(t, input)
	}
}
