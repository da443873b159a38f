package kafka

import (
	"bytes"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	core "github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/server/inproc"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
)

// inProcessOf returns the way to b for a gateway in its process.
func inProcessOf(b *brokertest.Broker) *upstream.Broker {
	local := inproc.Listen()
	go b.Server.Serve(local)
	return upstream.New(upstream.Config{Local: local.Dial})
}

// startOneProcess is start with the gateway in the broker's process.
func startOneProcess(t *testing.T, options ...brokertest.Options) *env {
	e := &env{t: t, broker: testenv.Start(t, options...)}
	e.native = e.broker.Client()
	e.addGateways(1, func(_ int, c *Config) { c.Broker = inProcessOf(e.broker) })
	return e
}

func (e *env) brokerStat(name string) int {
	stats := slices.Concat(e.broker.Server.Stats(), e.broker.Broker.Stats())
	return int(stats[slices.IndexFunc(stats, func(s protocol.Stat) bool { return s.Name == name })].Value)
}

// produceLarge stores batches of three records and about size bytes, from the offset from on. It returns them as a
// consumer gets them.
func (s *socket) produceLarge(from, batches, size int) (sent [][]byte) {
	for offset := from; len(sent) < batches; offset += 3 {
		b := batchWith(numbers(offset, offset+3, size/3)...)
		requireStoredAt(s.t, int64(offset), s.produce(b))
		b.FirstOffset = int64(offset)
		sent = append(sent, b.encoded())
	}
	return sent
}

// fetchBytes returns the batches of a Fetch with a limit.
func (s *socket) fetchBytes(offset int64, limit int32) []byte {
	q := fetchFrom(offset)
	q.Topics[0].Partitions[0].PartitionMaxBytes = limit
	p := s.ask(q).(*kmsg.FetchResponse).Topics[0].Partitions[0]
	require.NoError(s.t, kerr.ErrorForCode(p.ErrorCode))
	return p.RecordBatches
}

func TestOnlyLargeBatchesForClientsThatCheckThemStayInTheSegment(t *testing.T) {
	const large, small = 100 << 10, 5 << 10
	for _, c := range []struct {
		software string
		size     int
		stays    bool
	}{{franzClient, large, true}, {javaClient, large, true}, {"librdkafka", large, false}, {"sarama", large, false}, {"", large, false}, {franzClient, small, false}} {
		testenv.Run(t, func(t *testing.T) {
			e := startOneProcess(t)
			e.createTopic("orders", 1)
			sent := e.socket().produceLarge(0, 10, c.size)
			require.Equal(t, sent[0], e.socketOf(c.software).fetchBytes(0, 1))
			synctest.Wait()
			// The in-memory network has no sendfile, so what is sent is copied. What is read ahead need not be.
			require.Equal(t, c.stays, e.brokerStat("bytes_copied") < len(sent[0]), "%+v", c)
			require.Greater(t, e.brokerStat("bytes_out"), 10*c.size, "it is read ahead")
			require.Greater(t, e.usedMemory(), 9*c.size, "that counts against the budget")
		})
	}
}

func TestFetchSendsLargeBatchesWithSendfile(t *testing.T) {
	e := &env{t: t, broker: brokertest.Start(t)}
	e.native = e.broker.Client()
	e.createTopic("orders", 1)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	g := &testGateway{t: t, config: Config{Broker: inProcessOf(e.broker), Log: slog.New(slog.DiscardHandler)}}
	g.serveOn(l)
	defer g.kill()
	nc, err := net.Dial("tcp", l.Addr().String())
	require.NoError(t, err)
	defer nc.Close()
	s := &socket{Conn: nc, t: t}
	s.ask(&kmsg.ApiVersionsRequest{Version: 3, ClientSoftwareName: franzClient})

	want := slices.Concat(s.produceLarge(0, 3, transferStep+1000)...)
	require.True(t, bytes.Equal(want, s.fetchBytes(0, 1<<20)))
	s.ask(&kmsg.MetadataRequest{}) // the Fetch has counted its bytes by then
	counted := "bytes_copied"
	if runtime.GOOS == "linux" {
		counted = "bytes_sendfile"
	}
	require.Equal(t, len(want)-3*recordsAt, e.brokerStat(counted))
}

func TestFetchMixesBatchesFromTheSegmentWithOthers(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const size = 300 << 10
		e := startOneProcess(t)
		e.createTopic("orders", 1, client.TopicSegmentBytes(1<<20))
		producer, end := e.socket(), 0
		for round := range 4 {
			producer.produceLarge(end, 4+round, size)
			end += 3 * (4 + round)
			e.publish(client.Message{Value: []byte("native")})
			end++
		}
		want := e.stored()
		require.Len(t, want, end)
		for _, from := range []int64{0, 1, 3, 12, 14} {
			s := e.socketOf(franzClient)
			var got []string
			for next := from; next < int64(end); {
				f := s.fetch(fetchFrom(next))
				require.NoError(t, f.Err)
				require.Equal(t, next, f.Records[0].Offset)
				got, next = append(got, valuesOf(f.Records)...), f.next
			}
			require.True(t, slices.Equal(want[from:], got), "from %d", from)
		}
		inside := e.socketOf(franzClient).fetchBytes(1, 1)
		require.Less(t, len(inside), size, "the first record may have been trimmed")
	})
}

// segmentWith returns the segment below dir that contains b, and the position of b.
func segmentWith(t *testing.T, dir string, b []byte) (file *os.File, pos int64) {
	require.NoError(t, filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		if err != nil || filepath.Ext(path) != ".wal" {
			return err
		}
		content, err := os.ReadFile(path)
		if at := bytes.Index(content, b); at >= 0 {
			pos = int64(at)
			file, err = os.OpenFile(path, os.O_RDWR, 0)
		}
		return err
	}))
	require.NotNil(t, file)
	return file, pos
}

// Guarantee: whichever byte of a frame is damaged, a consumer gets an error or the right records at the right offsets.
func TestDamageToABatchInTheSegmentNeverGivesWrongRecords(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const (
			size    = 70 << 10
			batchAt = protocol.HeaderSize + protocol.PreludeSize + 4
		)
		e := startOneProcess(t, brokertest.Options{Dir: t.TempDir()})
		want := numbers(0, 9, size/3)
		// Every byte that the batch's CRC does not cover, and some that it does.
		positions := []int{batchAt + checkedAt, batchAt + recordsAt - 1, batchAt + size/2}
		for at := range batchAt + checkedAt {
			positions = append(positions, at)
		}
		for _, at := range positions {
			e.createTopic("orders", 1)
			sent := e.socket().produceLarge(0, 3, size)
			file, pos := segmentWith(t, e.broker.Dir(), sent[1][checkedAt:])
			pos += int64(at - checkedAt - batchAt)
			var b [1]byte
			_, err := file.ReadAt(b[:], pos)
			require.NoError(t, err)
			_, err = file.WriteAt([]byte{b[0] ^ 1}, pos)
			require.NoError(t, err)
			require.NoError(t, file.Close())

			s, next := e.socketOf(franzClient), int64(0)
			var failure error
			for fetches := 0; next < 9 && failure == nil; fetches++ {
				require.Less(t, fetches, 3, "byte %d stalls the consumer without an error", at)
				f := s.fetch(fetchFrom(next))
				for _, r := range f.Records {
					require.True(t, r.Offset == next && string(r.Value) == want[next], "byte %d", at)
					next++
				}
				failure = f.Err
			}
			if coveredByCRC := at >= batchAt+checkedAt; coveredByCRC {
				require.Error(t, failure, "byte %d", at)
				require.ErrorIs(t, s.fetch(fetchFrom(next)).Err, kerr.CorruptMessage, "the broker finds byte %d when the consumer asks again", at)
			}
			require.NoError(t, s.Close())
			require.NoError(t, e.native.DeleteTopic(t.Context(), "orders"))
		}
	})
}

func TestAnUnreadableBatchClosesOnlyOneConnection(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const size = 100 << 10
		var unreadable atomic.Bool
		failReadsOfRecords := func(op vfs.Op) error {
			if unreadable.Load() && op.Kind == vfs.OpRead && op.Size > size/4 {
				return syscall.EIO
			}
			return nil
		}
		e := startOneProcess(t, brokertest.Options{Broker: func(o *core.Options) { o.FS = vfs.Fault(o.FS, failReadsOfRecords) }})
		e.createTopic("orders", 1)
		e.socket().produceLarge(0, 1, size)
		unreadable.Store(true)

		first := e.socketOf(franzClient)
		first.send(fetchFrom(0))
		received, _ := io.Copy(io.Discard, first) // it ends when the gateway closes the connection
		require.Less(t, received, int64(size))

		require.Error(t, e.socketOf(franzClient).fetch(fetchFrom(0)).Err)
	})
}

func TestAResponseFromSegmentsOutlastsTheirRemoval(t *testing.T) {
	for want, remove := range map[*kerr.Error]func(*env){
		kerr.UnknownTopicOrPartition: func(e *env) { require.NoError(e.t, e.native.DeleteTopic(e.t.Context(), "orders")) },
		kerr.OffsetOutOfRange: func(e *env) {
			require.EqualValues(e.t, 27, e.deleteBefore(27))
			e.broker.Advance(time.Hour)
		},
	} {
		testenv.Run(t, func(t *testing.T) {
			e := startOneProcess(t)
			e.createTopic("orders", 1, client.TopicSegmentBytes(1<<20))
			sent := e.socket().produceLarge(0, 10, 900<<10)
			s, q := e.socketOf(franzClient), fetchFrom(0)
			s.send(q)
			synctest.Wait()
			require.Less(t, e.brokerStat("bytes_copied"), len(sent[0])/2, "the client has taken only a part")

			remove(e)
			require.True(t, bytes.Equal(sent[0], s.receive(q).(*kmsg.FetchResponse).Topics[0].Partitions[0].RecordBatches))
			next := s.fetch(fetchFrom(3))
			require.ErrorIs(t, next.Err, want)
			require.Empty(t, next.Records, "what was read ahead is gone")
			e.requireNoMemoryInUse()
		})
	}
}

func TestAConsumerKeepsRemovedSegmentsOnlyForAWhile(t *testing.T) {
	for name, c := range map[string]struct {
		then func(*socket, *kmsg.FetchRequest)
		wait time.Duration
	}{
		"idle":    {func(s *socket, q *kmsg.FetchRequest) { s.receive(q) }, cursorIdle},
		"stalled": {func(*socket, *kmsg.FetchRequest) {}, transferTimeout},
		"gone":    {func(s *socket, _ *kmsg.FetchRequest) { s.Close() }, 0},
	} {
		testenv.Run(t, func(t *testing.T) {
			e := startOneProcess(t)
			e.createTopic("orders", 1, client.TopicSegmentBytes(1<<20))
			e.socket().produceLarge(0, 4, 900<<10)
			s, q := e.socketOf(franzClient), fetchFrom(0)
			s.send(q)
			synctest.Wait()
			require.NoError(t, e.native.DeleteTopic(t.Context(), "orders"))
			require.Positive(t, e.brokerStat("open_segments"), name)

			c.then(s, q)
			testenv.Sleep(c.wait + time.Second)
			require.Zero(t, e.brokerStat("open_segments"), name)
			e.requireNoMemoryInUse()
		})
	}
}

func TestBatchesInTheSegmentAreDroppedWhileMemoryIsFull(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startOneProcess(t)
		e.createTopic("orders", 1)
		s := e.socketOf(franzClient)
		require.Empty(t, s.fetchBytes(0, 1<<20))

		// The producer has a gateway of its own, whose memory is not full.
		e.addGateways(1, func(_ int, c *Config) { c.Broker = inProcessOf(e.broker) })
		memory := &e.gateways[0].memory
		memory.add(DefaultMemory)
		sent := e.socketTo(e.gateways[1]).produceLarge(0, 1, 100<<10)
		synctest.Wait()
		memory.add(-DefaultMemory)
		require.Zero(t, e.usedMemory())

		require.True(t, bytes.Equal(sent[0], s.fetchBytes(0, 1<<20)))
		require.Less(t, e.brokerStat("bytes_copied"), len(sent[0]), "neither delivery was read")
		require.NoError(t, e.native.DeleteTopic(t.Context(), "orders"))
		synctest.Wait()
		require.Zero(t, e.brokerStat("open_segments"))
	})
}
