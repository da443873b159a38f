package powercut

import (
	"net"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

// wire is the server of a world and its producers' connections. What they publish is a fact as soon as its ACK
// arrives, so the audits judge the publish loops.
type wire struct {
	server *server.Server
	addr   string
	links  map[linkKey]*link
	runs   uint64 // that were accepted on a connection that had published before
}

type linkKey struct {
	topic  string
	level  protocol.Level
	number int
}

// link is a connection that publishes to one topic at one level.
type link struct {
	linkKey
	w         *world
	nc        net.Conn
	frames    *protocol.Reader
	handle    uint32
	published bool
}

func (w *world) serve() {
	l, err := memnet.Listen("127.0.0.1:0")
	require.NoError(w.t, err)
	w.wire = wire{server: server.New(w.b, server.Options{}), addr: l.Addr().String(), links: map[linkKey]*link{}}
	go w.wire.server.Serve(l)
}

// stopServing closes the server, and requires that the loops did the publishing.
func (w *world) stopServing() {
	require.NoError(w.t, w.wire.server.Close())
	stats := protocol.Stats{Items: w.wire.server.Stats()}
	require.GreaterOrEqual(w.t, stats.Get("loop_runs"), w.wire.runs*3/4, "only large runs may bypass the publish loops")
}

// link returns a connection; nil if the topic cannot be opened on a disk that fails.
func (w *world) link(key linkKey) *link {
	if l := w.wire.links[key]; l != nil {
		return l
	}
	nc, err := memnet.Dial(w.t.Context(), "tcp", w.wire.addr)
	require.NoError(w.t, err)
	l := &link{linkKey: key, w: w, nc: nc, frames: protocol.NewReader(nc)}
	_, err = l.call(protocol.OpHello, "", (&protocol.Hello{MinVersion: 1, MaxVersion: 1}).AppendTo(nil))
	require.NoError(w.t, err)
	reply, err := l.call(protocol.OpOpen, key.topic, (&protocol.Open{Flags: protocol.OpenNoCreate}).AppendTo(nil))
	if !w.fine(err) {
		return nil
	}
	var opened protocol.OpenReply
	require.NoError(w.t, opened.Decode(reply))
	l.handle, w.wire.links[key] = opened.Handle, l
	return l
}

func (l *link) call(op protocol.Opcode, key string, args []byte) ([]byte, error) {
	var h protocol.Header
	h.PutRequest(op, 0, 0, 1, 0, len(key), len(args))
	l.write(&h, append([]byte(key), args...))
	head, payload := l.read(protocol.MagicResponse)
	return payload, l.refusal(head.Status(), payload)
}

func (l *link) send(r protocol.Run) {
	var h protocol.Header
	h.PutProduce(l.level, l.handle, 1, uint32(len(r.Bytes)))
	l.write(&h, r.Bytes)
}

// ack returns the first offset of the oldest unanswered run.
func (l *link) ack() (uint64, error) {
	head, payload := l.read(protocol.MagicAck)
	err := l.refusal(head.AckStatus(), payload)
	if err == nil && l.published {
		l.w.wire.runs++
	}
	l.published = true
	return head.Offset(), err
}

func (l *link) write(h *protocol.Header, body []byte) {
	_, err := l.nc.Write(append(h[:], body...))
	require.NoError(l.w.t, err)
}

func (l *link) read(want protocol.Magic) (*protocol.Header, []byte) {
	f, err := l.frames.Next()
	require.NoError(l.w.t, err)
	require.Equal(l.w.t, want, protocol.HeaderOf(f).Magic())
	return protocol.HeaderOf(f), f[protocol.HeaderSize:]
}

func (l *link) refusal(code protocol.Code, payload []byte) error {
	if code == protocol.OK {
		return nil
	}
	e := new(protocol.Error)
	require.NoError(l.w.t, e.Decode(code, payload))
	return e
}
