package client_test

import (
	"bytes"
	"context"
	"errors"
	"net"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clienttest"
)

// undeliverable is the value of the message at which a partitionFault fails.
var undeliverable = bytes.Repeat([]byte("!"), 100<<10)

// partitionFault fails the attempts to deliver one message while it is on, and counts them.
type partitionFault struct {
	on       atomic.Bool
	failures atomic.Int64
}

func (f *partitionFault) strikes() bool {
	if !f.on.Load() {
		return false
	}
	f.failures.Add(1)
	return true
}

// read fails the broker's reads of the message, which are the only large ones.
func (f *partitionFault) read(op vfs.Op) error {
	readsMessage := op.Kind == vfs.OpRead && strings.HasSuffix(op.Name, ".wal") && op.Size > int64(len(undeliverable)/2)
	if readsMessage && f.strikes() {
		return syscall.EIO
	}
	return nil
}

// breakingConn breaks where the message begins.
type breakingConn struct {
	net.Conn
	fault *partitionFault
}

func (c breakingConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if at := bytes.Index(b[:n], undeliverable[:16]); at >= 0 && c.fault.strikes() {
		return at, errors.Join(err, c.Close())
	}
	return n, err
}

func TestGroupBacksOffWhileASegmentIsUnreadable(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var fault partitionFault
		b := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) {
			o.JournalBytes = -1
			o.FS = vfs.Fault(o.FS, fault.read)
		}})
		readDuringFault(t, b, joinGroup(t, b.Client()), &fault)
	})
}

func TestGroupBacksOffWhileAPartitionBreaksItsConnection(t *testing.T) {
	for name, options := range map[string][]client.GroupOption{"dynamic": nil, "static": {client.Instance("a")}} {
		runSubtest(t, name, func(t *testing.T) {
			var fault partitionFault
			b := testenv.Start(t, brokertest.Options{})
			c := b.Client(client.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
				conn, err := b.Dial(ctx, network, addr)
				return breakingConn{conn, &fault}, err
			}))
			readDuringFault(t, b, joinGroup(t, c, options...), &fault)
		})
	}
}

// readDuringFault is consumeDuringFault with a member of a group.
func readDuringFault(t *testing.T, b *brokertest.Broker, g *client.Group, fault *partitionFault) {
	consumeDuringFault(t, b, fault, func(ctx context.Context, reached func(uint32, uint64)) (last error) {
		for batch, err := range g.Batches(ctx) {
			if last = err; err == nil {
				values(batch)
				reached(batch.Partition(), batch.End())
			}
		}
		return last
	})
}

// consumeLoop reads "t" until ctx ends, reports how far it has got, and returns its last error.
type consumeLoop func(ctx context.Context, reached func(partition uint32, end uint64)) error

// consumeDuringFault runs a loop while partition 0 fails and partition 1 gets messages, and then ends the fault.
func consumeDuringFault(t *testing.T, b *brokertest.Broker, fault *partitionFault, loop consumeLoop) {
	c := b.Client()
	topicOf(t, c, 2)
	p := producer(t, c)
	send := func(partition uint32, value []byte) {
		_, err := p.Send(within(t), client.Message{Topic: "t", Partition: client.Partition(partition), Value: value})
		require.NoError(t, err)
	}
	send(0, undeliverable)
	fault.on.Store(true)

	var next [2]atomic.Uint64 // the offset after the last batch of each partition
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- loop(ctx, func(partition uint32, end uint64) { next[partition].Store(end) }) }()
	defer func() {
		cancel()
		require.ErrorIs(t, <-ended, context.Canceled)
	}()

	const messages = 100
	late := 0
	for i := range uint64(messages) {
		send(1, []byte("v"))
		testenv.Sleep(100 * time.Millisecond)
		if next[1].Load() <= i {
			late++
		}
	}
	require.Zero(t, next[0].Load())
	require.Less(t, fault.failures.Load(), int64(50))
	require.Less(t, late, 10, "messages of the healthy partition that were unread when the next was sent")

	fault.on.Store(false)
	testenv.Sleep(5 * time.Second)
	require.EqualValues(t, 1, next[0].Load())
	require.EqualValues(t, messages, next[1].Load())
}

func TestGroupBackoffOfAPartitionEndsWithItsFault(t *testing.T) {
	for _, code := range []protocol.Code{protocol.Throttled, protocol.NotLeader, protocol.Corrupt} {
		runSubtest(t, code.Name(), func(t *testing.T) {
			conn, m := enter(t, listenScript(t))
			conn.silent[protocol.OpGroupSubscribe] = true
			conn.tell(assigned(start(0, 1, 0)))
			var next uint64
			accept := func() (request clienttest.Request) {
				for len(conn.held) == 0 {
					conn.read()
				}
				request, conn.held = conn.held[0], nil
				conn.Reply(request, &protocol.SubscribeReply{Start: next, Stop: protocol.NoStop, End: 100})
				return request
			}
			request := accept()
			// interrupt ends the subscription, and returns the pause that the member chooses before the next one.
			interrupt := func() time.Duration {
				ended := time.Now()
				conn.Refuse(request, &protocol.Error{Code: code})
				request = accept()
				return time.Since(ended)
			}
			grow := func() {
				for range 5 {
					interrupt()
				}
			}
			const firstPause = 20 * time.Millisecond // the default of Backoff
			require.LessOrEqual(t, interrupt(), firstPause)
			grow()
			require.Greater(t, interrupt(), firstPause, "the pause grows")

			conn.Deliver(conn.subs["t/0"], 0, 100, clienttest.Stored(0, "a"))
			next++
			m.next()
			m.done()
			conn.until("commit t/0:1@1")
			require.LessOrEqual(t, interrupt(), firstPause, "progress ends the backoff")

			grow()
			testenv.Sleep(5 * time.Second)
			require.LessOrEqual(t, interrupt(), firstPause, "a later fault is a new one")
		})
	}
}

func TestGroupKeepsTheRecordsThatArrivedBeforeAReadError(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		conn, m := enter(t, listenScript(t))
		conn.silent[protocol.OpGroupSubscribe] = true
		conn.tell(assigned(start(0, 1, 0)))
		for len(conn.held) == 0 {
			conn.read()
		}
		request := conn.held[0]
		conn.Reply(request, &protocol.SubscribeReply{Stop: protocol.NoStop, End: 100})
		conn.Deliver(conn.subs["t/0"], 0, 100, clienttest.Stored(0, "a"))
		m.next()

		// The loop is still busy with the first record.
		conn.Deliver(conn.subs["t/0"], 0, 100, clienttest.Stored(1, "b"))
		conn.Refuse(request, &protocol.Error{Code: protocol.Throttled})
		testenv.Sleep(time.Millisecond)
		m.done()
		_, batch := m.next()
		require.Equal(t, "t/0:1 [1,2)", batch)
		m.done()
	})
}

func TestReadContinuesBesideAnUnreadableSegment(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var fault partitionFault
		b := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) {
			o.JournalBytes = -1
			o.FS = vfs.Fault(o.FS, fault.read)
		}})
		reader := b.Client()
		consumeDuringFault(t, b, &fault, func(ctx context.Context, reached func(uint32, uint64)) (last error) {
			for rec, err := range reader.Read(ctx, "t", client.From(protocol.Start)) {
				if last = err; err == nil {
					reached(rec.Partition, rec.Offset+1)
				}
			}
			return last
		})
	})
}
