package lease_test

import (
	"bytes"
	"context"
	"io"
	"log/slog"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/lease"
	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// editedConn passes each frame through a function, which may change it in place. Either function may be nil.
type editedConn struct {
	net.Conn
	request  func(op protocol.Opcode, payload []byte) error
	response func(frame []byte)
	ready    bytes.Buffer
}

func (c *editedConn) Write(b []byte) (int, error) {
	for frames := bytes.NewReader(b); frames.Len() > 0; {
		frame, err := readFrame(frames)
		if err != nil {
			return 0, err
		}
		if h := protocol.HeaderOf(frame); h.Magic() == protocol.MagicRequest && c.request != nil {
			if err := c.request(h.Opcode(), frame[protocol.HeaderSize+h.KeySize():]); err != nil {
				return 0, err
			}
		}
		if _, err := c.Conn.Write(frame); err != nil {
			return 0, err
		}
	}
	return len(b), nil
}

func (c *editedConn) Read(b []byte) (int, error) {
	if c.ready.Len() == 0 {
		frame, err := readFrame(c.Conn)
		if err != nil {
			return 0, err
		}
		if c.response != nil {
			c.response(frame)
		}
		c.ready.Write(frame)
	}
	return c.ready.Read(b)
}

// receiveBatches publishes a message for each letter of keys to an ordered queue, and receives once through conn. It
// returns the offsets in the response, and the queue's state afterwards.
func receiveBatches(t *testing.T, keys string, conn *editedConn) (offsets []uint64, states []protocol.MessageState) {
	b := testenv.Start(t)
	q, err := b.Client().Queue("t", "q", client.Ordered())
	require.NoError(t, err)
	_, err = q.Ensure(t.Context())
	require.NoError(t, err)
	producer, err := b.Client().NewProducer()
	require.NoError(t, err)
	for _, key := range []byte(keys) {
		_, err := producer.Send(t.Context(), client.Message{Topic: "t", Key: []byte{key}})
		require.NoError(t, err)
	}
	require.NoError(t, producer.Close(t.Context()))

	sessions := native.NewSessions[int](native.Options{Handles: 10, Subscriptions: 10})
	defer sessions.Close()
	s := sessions.Enter(0, func() native.Dial {
		return func(ctx context.Context) (net.Conn, error) {
			plain, err := b.Dial(ctx, "", "")
			return &editedConn{Conn: plain, request: conn.request, response: conn.response}, err
		}
	})
	defer s.Leave()
	in := lease.Request{Queue: lease.Queue{Topic: "t", Name: "q"}, Max: 10, Visibility: time.Minute, KeyBatches: true}
	got, _, _ := lease.Receive(t.Context(), &lease.Receiver{Log: slog.New(slog.DiscardHandler)}, s, &in, &receipts{})
	for _, r := range got {
		offsets = append(offsets, r.Offset)
	}
	for offset := range uint64(len(keys)) {
		status, err := q.Status(t.Context(), client.JobAt(0, offset))
		require.NoError(t, err)
		states = append(states, status.State)
	}
	return offsets, states
}

func TestKeyBatchesHaveSeveralMessagesOfAKey(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		offsets, _ := receiveBatches(t, "aba", &editedConn{})
		require.Equal(t, []uint64{0, 2, 1}, offsets)
	})
}

func TestKeyBatchEndsBeforeALeaseThatCannotBeExtended(t *testing.T) {
	loseSecond := func(op protocol.Opcode, payload []byte) error {
		var m protocol.Settle
		if op == protocol.OpSettle && m.Decode(payload) == nil && m.Items[0].Verb == protocol.SettleExtend {
			m.Items[1].Lease += 1000
			copy(payload, m.AppendTo(nil))
		}
		return nil
	}
	testenv.Run(t, func(t *testing.T) {
		offsets, states := receiveBatches(t, "aaa", &editedConn{request: loseSecond})
		require.Equal(t, []uint64{0}, offsets)
		require.Equal(t, protocol.StateReady, states[2])
	})
}

func TestKeyBatchEndsBeforeAMessageThatArrivesDamaged(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		runs := 0
		damageSecond := func(frame []byte) {
			if h := protocol.HeaderOf(frame); h.Magic() == protocol.MagicDeliver && h.RunBytes() > 0 {
				if runs++; runs == 2 {
					frame[len(frame)-1]++
				}
			}
		}
		offsets, _ := receiveBatches(t, "ababa", &editedConn{response: damageSecond})
		require.Equal(t, []uint64{0}, offsets)
	})
}

// readFrame reads a request, a response or a delivery with its run.
func readFrame(r io.Reader) ([]byte, error) {
	var h protocol.Header
	if _, err := io.ReadFull(r, h[:]); err != nil {
		return nil, err
	}
	size := h.KeySize() + h.PayloadSize()
	if h.Magic() == protocol.MagicDeliver {
		size += h.RunBytes()
	}
	frame := append(h[:], make([]byte, size)...)
	_, err := io.ReadFull(r, frame[protocol.HeaderSize:])
	return frame, err
}
