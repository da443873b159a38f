package session

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/annotate"
	"github.com/millrace-mq/millrace/protocol/binding"
)

// ReplayOptions specify how a session is played.
type ReplayOptions struct {
	Dial     func(ctx context.Context) (net.Conn, error) // connects to the broker
	Patience time.Duration                               // how long to wait for a response; 0 = 5 s
	Places   bool                                        // offsets and counts have to be the same, too: for a broker without the session's topics
	Now      func() time.Time

	// Login authenticates where a recorded client did, because the recorded tokens and proofs are useless. answers reads
	// the responses to AUTH. nil = such a session is refused.
	Login func(conn net.Conn, answers *protocol.Reader) error
}

// Difference is one thing that was not as recorded.
type Difference struct {
	Connection uint32 `json:"connection"`
	Answer     string `json:"answer"` // which: response 3, ack 1, subscription 9
	What       string `json:"what"`
	Field      string `json:"field,omitempty"`
	Recorded   string `json:"recorded"`
	Got        string `json:"got"`
}

// ReplayResult summarizes a replay.
type ReplayResult struct {
	Connections int `json:"connections"`
	Sent        int `json:"sent"`     // frames of clients
	Compared    int `json:"compared"` // answers and messages
	Masked      int `json:"masked"`   // fields with permitted differences

	Differences []Difference `json:"-"`
	Omitted     int          `json:"omitted"` // further differences
}

// maxDifferences limits the reported differences.
const maxDifferences = 100

// Replay plays a session.
//
// Errors: ErrDamaged; a broker that cannot be reached; the end of ctx. Differences are not errors.
func Replay(ctx context.Context, in io.Reader, o ReplayOptions) (ReplayResult, error) {
	rec, err := load(in)
	if err != nil {
		return ReplayResult{}, err
	}
	if o.Patience == 0 {
		o.Patience = 5 * time.Second
	}
	p := &player{o: o, timeShift: rec.age(o.Now()), connections: map[uint32]*connection{}, changed: make(chan struct{}, 1), ids: map[id]uint64{}}
	defer p.hangUp()
	for _, s := range rec.steps {
		if err := p.step(ctx, s); err != nil {
			return p.result, err
		}
	}
	if err := p.await(ctx, p.complete); err != nil {
		return p.result, err
	}
	p.compare()
	return p.result, nil
}

// id is a number of the recording that the broker chose.
type id struct {
	connection uint32 // for handles and leases, which are per connection; otherwise 0
	kind       string
	number     uint64
}

// player is a running replay.
type player struct {
	o           ReplayOptions
	timeShift   time.Duration
	connections map[uint32]*connection
	changed     chan struct{}
	readers     sync.WaitGroup
	result      ReplayResult

	// mu guards what the readers change, in the connections too.
	mu  sync.Mutex
	ids map[id]uint64
}

// connection is one connection, recorded and running.
type connection struct {
	number     uint32
	conn       net.Conn
	recorded   reader
	want       map[string][]item
	order      []string // keys of want, in order of first appearance
	got        map[string][]item
	handles    map[uint32]uint32 // current handle to recorded handle
	ended      bool              // the broker closed
	loginTried bool              // authentication was attempted
	auth       chan []byte       // answers to AUTH; closed with the connection
}

// step plays one step of the recording. It sends a client's frame once the responses recorded before it have arrived,
// notes a broker's frame as expected, and repeats or checks the closing of a connection.
func (p *player) step(ctx context.Context, s step) error {
	w := p.connections[s.connection]
	if w == nil {
		if s.kind == ClientClosed || s.kind == BrokerClosed {
			return nil
		}
		var err error
		if w, err = p.open(ctx, s.connection); err != nil || s.kind == Opened {
			return err
		}
	}
	switch s.kind {
	case FromClient:
		if err := p.await(ctx, p.complete); err != nil {
			return err
		}
		return p.send(w, s)
	case FromBroker:
		if s.frame {
			p.expect(w, s.bytes)
		}
	case ClientClosed:
		if err := p.await(ctx, p.complete); err != nil {
			return err
		}
		if half, ok := w.conn.(interface{ CloseWrite() error }); ok {
			_ = half.CloseWrite() // it may be closed by the broker already
		}
	case BrokerClosed:
		if err := p.await(ctx, func() bool { return w.ended }); err != nil {
			return err
		}
		p.mu.Lock()
		ended := w.ended
		p.mu.Unlock()
		if !ended {
			p.differ(Difference{w.number, "the connection", "its end", "", "closed by the broker", "open"})
		}
		_ = w.conn.Close() // nothing more is expected of it
	}
	return nil
}

// open connects and begins to read.
func (p *player) open(ctx context.Context, number uint32) (*connection, error) {
	if err := p.await(ctx, p.complete); err != nil {
		return nil, err
	}
	dialing, cancel := context.WithTimeout(ctx, p.o.Patience)
	defer cancel()
	conn, err := p.o.Dial(dialing)
	if err != nil {
		return nil, err
	}
	w := &connection{number: number, conn: conn, want: map[string][]item{}, got: map[string][]item{}, handles: map[uint32]uint32{}, auth: make(chan []byte, 1)}
	p.connections[number] = w
	p.result.Connections++
	p.readers.Add(1)
	go p.read(w)
	return w, nil
}

// hangUp ends all connections and their readers.
func (p *player) hangUp() {
	for _, w := range p.connections {
		_ = w.conn.Close() // it may be closed already
	}
	p.readers.Wait()
}

// read collects what the broker sends on a connection until it ends. It passes responses to AUTH to the login, and
// answers pings.
func (p *player) read(w *connection) {
	defer p.readers.Done()
	defer close(w.auth)
	r, in := reader{}, protocol.NewReader(w.conn)
	for {
		frame, err := in.Next()
		if err == nil && authenticates(frame, protocol.MagicResponse) {
			select {
			case w.auth <- slices.Clone(frame):
			default: // an unsolicited response
			}
			continue
		}
		p.mu.Lock()
		if err != nil {
			w.ended = true
			p.mu.Unlock()
			p.wake()
			return
		}
		for _, i := range r.take(frame) {
			if h := protocol.HeaderOf(frame); h.Magic() == protocol.MagicAck {
				// The broker may have chosen another handle than in the recording.
				i.key = ackKey(w.recordedHandle(h.Handle()))
			}
			p.learn(w, i.key, len(w.got[i.key]), i)
			w.got[i.key] = append(w.got[i.key], i)
		}
		h := protocol.HeaderOf(frame)
		ping := h.Magic() == protocol.MagicPing
		p.mu.Unlock()
		if ping {
			var pong protocol.Header
			pong.PutPing(protocol.MagicPong, h.Timestamp(), h.Correlation())
			_, _ = w.conn.Write(pong[:]) // the next read reports any error
		}
		p.wake()
	}
}

func (p *player) wake() {
	concurrent.Wake(p.changed)
}

// expect adds a recorded frame of the broker.
func (p *player) expect(w *connection, frame []byte) {
	if authenticates(frame, protocol.MagicResponse) { // the replay logs in by itself, so these responses are not compared
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, i := range w.recorded.take(frame) {
		if w.want[i.key] == nil {
			w.order = append(w.order, i.key)
		}
		w.want[i.key] = append(w.want[i.key], i)
		// The real response has arrived before the recorded one was reached.
		if n := len(w.want[i.key]) - 1; n < len(w.got[i.key]) {
			p.learn(w, i.key, n, w.got[i.key][n])
		}
	}
}

// learn compares the nth item with a key to its recorded counterpart, if that is known yet. It notes which handles,
// leases and other IDs the broker has chosen instead of the recorded ones, for translate. The caller holds mu.
func (p *player) learn(w *connection, key string, n int, got item) {
	if n >= len(w.want[key]) {
		return
	}
	received := map[string]field{}
	for _, f := range got.fields {
		received[f.name] = f
	}
	for _, a := range w.want[key][n].fields {
		if b, ok := received[a.name]; ok && a.kind != "" {
			p.ids[idOf(w.number, a.kind, a.number)] = b.number
			if a.kind == "handle" {
				w.handles[uint32(b.number)] = uint32(a.number)
			}
		}
	}
}

// recordedHandle maps a handle of this run to the recorded one.
func (w *connection) recordedHandle(h uint32) uint32 {
	if r, ok := w.handles[h]; ok {
		return r
	}
	return h
}

// idOf returns the key under which the replacement of a recorded number is kept. Handles, leases and offsets are
// tracked for each connection. Other kinds, such as tickets, are shared by all connections, which connection 0 stands
// for.
func idOf(connection uint32, kind string, number uint64) id {
	if kind == "handle" || kind == "lease" || kind == "offset" {
		return id{connection, kind, number}
	}
	return id{0, kind, number}
}

// complete reports whether all recorded responses so far have come; mu is held.
func (p *player) complete() bool {
	for _, w := range p.connections {
		if w.ended {
			continue
		}
		for key, want := range w.want {
			if len(w.got[key]) < len(want) {
				return false
			}
		}
	}
	return true
}

// await waits until enough returns true or Patience elapses.
//
// Errors: the end of ctx.
func (p *player) await(ctx context.Context, enough func() bool) error {
	timer := time.NewTimer(p.o.Patience)
	defer timer.Stop()
	for {
		p.mu.Lock()
		ready := enough()
		p.mu.Unlock()
		if ready {
			return nil
		}
		select {
		case <-p.changed:
		case <-ctx.Done():
			return ctx.Err()
		case <-timer.C:
			return nil // the comparison reports missing responses
		}
	}
}

// send sends a frame of a client with the numbers of this run.
func (p *player) send(w *connection, s step) error {
	b := s.bytes
	if s.frame {
		if protocol.Magic(b[0]) == protocol.MagicPong {
			return nil // pings are answered as they come
		}
		if authenticates(b, protocol.MagicRequest) {
			return p.login(w)
		}
		b = withoutScope(p.translate(w, b))
	}
	p.result.Sent++
	if _, err := w.conn.Write(b); err != nil && !errors.Is(err, net.ErrClosed) {
		p.mu.Lock()
		w.ended = true // the comparison reports missing responses
		p.mu.Unlock()
	}
	return nil
}

// withoutScope makes a recorded BIND apply to the data of this run, which has other IDs.
func withoutScope(frame []byte) []byte {
	h := protocol.HeaderOf(frame)
	if h.Magic() != protocol.MagicRequest || h.Opcode() != protocol.OpBind || h.FrameSize() != uint64(len(frame)) {
		return frame
	}
	var m binding.Request
	args := protocol.HeaderSize + int(h.KeySize())
	if m.Decode(frame[args:]) != nil {
		return frame
	}
	m.Scope, m.Attempt.Number = "", 0 // the scope names the IDs of the recorded topic or queue
	if m.Attempt.Request != 0 {       // the broker may remember the recorded one
		m.Attempt.Request = rand.Uint64() | 1
	}
	payload := m.AppendTo(nil)
	h.SetSizes(h.KeySize(), uint32(len(payload)))
	return append(frame[:args], payload...)
}

// translate replaces recorded ids and times with those of this run.
func (p *player) translate(w *connection, frame []byte) []byte {
	b := slices.Clone(frame)
	name := annotate.NameOf(b)
	p.mu.Lock()
	defer p.mu.Unlock()
	for part := range annotate.Explain(frame, 0) {
		if !part.Number || part.Wrong || part.Num == 0 {
			continue
		}
		freedom := annotate.FreedomOf(name, part)
		v := part.Num
		if freedom == annotate.Moment {
			v += uint64(p.timeShift)
		} else if kind := kindOf(frame, part, freedom); kind != "" {
			got, ok := p.ids[idOf(w.number, kind, v)]
			if !ok { // no replacement is known, so the recorded value stays
				continue
			}
			v = got
		}
		// Write the value back in the field's own width.
		var full [8]byte
		binary.BigEndian.PutUint64(full[:], v)
		copy(b[part.Pos:part.Pos+len(part.Bytes)], full[8-len(part.Bytes):])
	}
	if protocol.Magic(b[0]) == protocol.MagicData && !slices.Equal(b, frame) {
		// Recompute the checksum, unless the recorded frame was deliberately invalid.
		if _, err := protocol.CheckStored(frame, protocol.MaxDataFrame); err == nil {
			protocol.Frame(b).Seal()
		}
	}
	return b
}

// compare compares all responses with the recorded ones.
func (p *player) compare() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for number := range uint32(maxConnections * 4) {
		w := p.connections[number]
		if w == nil {
			continue
		}
		for _, key := range w.order {
			p.compareKey(w, key)
		}
		for key, got := range w.got {
			if len(w.want[key]) == 0 {
				p.differ(Difference{w.number, key, got[0].what, "", "nothing", strconv.Itoa(len(got)) + " of them"})
			}
		}
	}
}

// compareKey compares the recorded and the received items with one key: their number, and then each pair field by
// field.
func (p *player) compareKey(w *connection, key string) {
	want, got := w.want[key], w.got[key]
	if len(want) != len(got) {
		p.differ(Difference{w.number, key, want[0].what, "", strconv.Itoa(len(want)) + " of them", strconv.Itoa(len(got))})
	}
	for i := range min(len(want), len(got)) {
		p.result.Compared++
		received := map[string]field{}
		for _, f := range got[i].fields {
			received[f.name] = f
		}
		for _, f := range want[i].fields {
			if g := received[f.name]; g.name != f.name || g.value != f.value {
				p.compareField(w, key, fmt.Sprintf("%s %d", want[i].what, i+1), f, g)
			}
			// Fields that remain in the map afterwards were not in the recording.
			delete(received, f.name)
		}
		for _, f := range got[i].fields {
			if received[f.name].name != "" {
				p.compareField(w, key, fmt.Sprintf("%s %d", want[i].what, i+1), field{name: f.name, freedom: f.freedom}, f)
			}
		}
	}
}

// compareField reports a field that differs, unless the difference is permitted.
func (p *player) compareField(w *connection, key, what string, want, got field) {
	text := want.name == "detail" || want.name == "hint" // which may mention offsets
	switch {
	// Offsets and counts (Place) depend on what the topic held before, so they are compared only on request.
	case want.freedom == annotate.Same, want.freedom == annotate.Place && p.o.Places && !text:
		p.differ(Difference{w.number, key, what, want.name, printed(want), printed(got)})
	default:
		p.result.Masked++
	}
}

func printed(f field) string {
	if f.value == "" {
		return "nothing"
	}
	return strconv.Quote(f.value)
}

func (p *player) differ(d Difference) {
	if len(p.result.Differences) < maxDifferences {
		p.result.Differences = append(p.result.Differences, d)
		return
	}
	p.result.Omitted++
}
