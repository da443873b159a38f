package nc

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/netutil"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/annotate"
)

var zero time.Time

// now is the base of times in requests, which only need to be in the future.
func now() time.Time { return time.Now() }

// MalformOptions specify what is sent.
type MalformOptions struct {
	Addr   string
	Dial   func(ctx context.Context) (net.Conn, error) // of each case; nil = TCP to Addr
	Client []client.Option                             // of the well-behaved client

	// Enter authenticates a connection that has sent HELLO, before each case except those for unauthenticated
	// connections. nil = no authentication.
	Enter    func(conn net.Conn, answers *protocol.Reader) error
	Patience time.Duration // response timeout; 0 = 5 s
	Only     []string      // names of opcodes and classes; nil = all
	Every    int           // send one in Every variants, chosen by Seed; 0 and 1 = all
	Seed     uint64
	Growth   uint64 // bytes that the broker's memory may grow by; 0 = 256 MiB

	Report func(MalformedCase) error // called for each case; may be nil
}

// Verdict is the outcome of a case.
type Verdict string

// The verdicts. Silent is a failure, and so is Accepted for a malformed frame.
const (
	Refused  Verdict = "refused"  // the broker responded with an error
	Closed   Verdict = "closed"   // the connection closed without a response
	Accepted Verdict = "accepted" // some mutations are valid
	Silent   Verdict = "silent"   // no response or close within Patience
)

// MalformedCase is one mutation of a frame, and its outcome.
type MalformedCase struct {
	Base    string  `json:"frame"`
	Field   string  `json:"field"`
	What    string  `json:"what"`
	Must    bool    `json:"must_refuse"`
	Verdict Verdict `json:"verdict"`
	Status  string  `json:"status,omitempty"`
	Micros  int64   `json:"us"`
	Failed  string  `json:"failed,omitempty"` // why this is a failure
	Bytes   []byte  `json:"-"`                // what was sent
}

// MalformResult summarizes a run.
type MalformResult struct {
	Cases, Refused, Closed, Accepted, Silent, Failed int
	Unhealthy                                        []string // failures of the well-behaved client
	Before, After                                    uint64   // bytes of the broker's memory
	Seconds                                          float64
}

// suiteRun is a running suite.
type suiteRun struct {
	o      MalformOptions
	names  names
	good   *client.Client
	others map[string]bool // topics that already existed
	known  map[string]bool // users that already existed
	sent   uint64          // messages of the well-behaved client
	rnd    *rand.Rand
	result MalformResult
}

// RunMalformed sends all cases, in sequence.
//
// Errors: a broker that cannot be reached, or that the well-behaved client cannot work with from the start; those of
// Report; the end of ctx. What the broker does wrong is in the result.
func RunMalformed(ctx context.Context, o MalformOptions) (MalformResult, error) {
	if o.Patience == 0 {
		o.Patience = 5 * time.Second
	}
	if o.Growth == 0 {
		o.Growth = 256 << 20
	}
	tag := fmt.Sprintf("nc-malform-%08x", rand.Uint32())
	r := &suiteRun{o: o, names: names{topic: tag, other: tag + "-other", group: tag, subscription: "s", user: tag}, rnd: rand.New(rand.NewPCG(o.Seed, 1))}
	start := time.Now()
	if err := r.begin(ctx); err != nil {
		return r.result, err
	}
	err := r.cases(ctx)
	r.result.Seconds = time.Since(start).Seconds()
	return r.result, errors.Join(err, r.end(ctx))
}

// begin connects the well-behaved client, and creates the topic and the queue that the malformed requests refer to. It
// notes the existing topics and users, so that the cleanup spares them. It then checks that the broker works,
// and samples its memory for comparison at the end.
func (r *suiteRun) begin(ctx context.Context) (err error) {
	ctx, cancel := context.WithTimeout(ctx, r.o.Patience)
	defer cancel()
	r.good, err = client.Open(ctx, r.o.Addr, append([]client.Option{client.Name("nc malform"), client.RequestTimeout(r.o.Patience)}, r.o.Client...)...)
	if err != nil {
		return err
	}
	if r.others, err = r.topics(ctx); err == nil {
		_, err = r.good.CreateTopic(ctx, r.names.topic, nil, false)
	}
	if err == nil {
		_, err = r.good.CreateSubscription(ctx, r.names.topic, protocol.SubscriptionSpec{Name: r.names.subscription, DeadLetter: "-",
			Settings: protocol.SubscriptionSettings{{ID: protocol.QueueSettingByName("max_attempts").ID, Value: 3}}}, false)
	}
	if err == nil && r.o.Enter != nil { // only a run that logs in can create users and rules
		err = r.remember(ctx)
	}
	if err == nil {
		err = r.healthy(ctx)
	}
	if err != nil {
		return errors.Join(err, r.good.Close())
	}
	r.result.Before, err = r.memory(ctx)
	return err
}

// memory returns the broker's memory usage.
func (r *suiteRun) memory(ctx context.Context) (uint64, error) {
	s, err := r.good.Stats(ctx)
	if err != nil {
		return 0, err
	}
	return s.Get("rss_bytes"), nil
}

// topics lists the names of topics.
func (r *suiteRun) topics(ctx context.Context) (map[string]bool, error) {
	names := map[string]bool{}
	for t, err := range r.good.Topics(ctx) {
		if err != nil {
			return nil, err
		}
		names[t.Name] = true
	}
	return names, nil
}

// end checks that the broker's memory has not grown too much, and removes the topics, users and rules that the run has
// created. It does so even after an interrupt.
func (r *suiteRun) end(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), r.o.Patience)
	defer cancel()
	var err error
	if r.result.After, err = r.memory(ctx); err != nil {
		r.unhealthy("STATS", err)
	} else if r.result.After > r.result.Before+r.o.Growth {
		r.unhealthy("memory", fmt.Errorf("it grew from %d to %d bytes", r.result.Before, r.result.After))
	}
	topics, err := r.topics(ctx)
	if err != nil {
		return errors.Join(err, r.good.Close())
	}
	// Delete the run's topics. A mutation that shortens a key creates a topic with a shortened name, so those count
	// too.
	for name := range topics {
		ofThisRun := strings.HasPrefix(name, r.names.topic) || strings.HasPrefix(r.names.other, name)
		if r.others[name] || !ofThisRun {
			continue
		}
		if deleteErr := r.good.DeleteTopic(ctx, name); deleteErr != nil && !errors.Is(deleteErr, protocol.UnknownTopic) {
			err = errors.Join(err, deleteErr)
		}
	}
	if r.o.Enter != nil {
		err = errors.Join(err, r.forget(ctx))
	}
	return errors.Join(err, r.good.Close())
}

// forget removes the users and rules that the cases made: those named after this run. A mutation can shorten a name, so
// a new user whose name is a prefix of the run's is removed too. A rule has the run's name twice, and a mutation changes
// only one field.
func (r *suiteRun) forget(ctx context.Context) (err error) {
	for u, failed := range r.good.Users(ctx) {
		if failed != nil {
			return failed
		}
		if strings.HasPrefix(u.Name, r.names.user) || strings.HasPrefix(r.names.user, u.Name) && !r.known[u.Name] {
			err = errors.Join(err, r.good.DeleteUser(ctx, u.Name))
		}
	}
	for rule, failed := range r.good.Rules(ctx) {
		if failed != nil {
			return failed
		}
		if strings.HasPrefix(rule.Name, r.names.user) || strings.HasPrefix(rule.Pattern, r.names.topic) {
			err = errors.Join(err, r.good.DeleteRule(ctx, rule))
		}
	}
	return err
}

// remember records the existing users.
func (r *suiteRun) remember(ctx context.Context) error {
	r.known = map[string]bool{}
	for u, err := range r.good.Users(ctx) {
		if err != nil {
			return err
		}
		r.known[u.Name] = true
	}
	return nil
}

// unhealthy records that the well-behaved client or a check of the broker failed at what. Only the first 100 failures
// are kept.
func (r *suiteRun) unhealthy(what string, err error) {
	if len(r.result.Unhealthy) < 100 {
		r.result.Unhealthy = append(r.result.Unhealthy, what+": "+err.Error())
	}
}

// healthy checks that the broker still serves others: the well-behaved client sends a message, reads it back, and
// pings.
func (r *suiteRun) healthy(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, r.o.Patience)
	defer cancel()
	p, err := r.good.NewProducer()
	if err != nil {
		return err
	}
	r.sent++
	want := fmt.Sprintf("good %d", r.sent)
	ack, err := p.Send(ctx, client.Message{Topic: r.names.topic, Value: []byte(want)})
	if err := errors.Join(err, p.Close(ctx)); err != nil {
		return err
	}
	for rec, err := range r.good.Read(ctx, r.names.topic, client.OfPartition(0), client.From(protocol.At(ack.Offset))) {
		if err != nil {
			return err
		}
		if string(rec.Value) != want {
			return fmt.Errorf("%q was read at offset %d where %q was written", rec.Value, ack.Offset, want)
		}
		break
	}
	_, err = r.good.Ping(ctx)
	return err
}

// cases sends the mutations of every valid frame (a base) that the options select, except those that could stop the
// broker or disconnect others. After the mutations of each frame it checks that the well-behaved client still works.
func (r *suiteRun) cases(ctx context.Context) error {
	list, err := bases(r.names)
	if err != nil {
		return err
	}
	for i := range list {
		b := &list[i]
		word, _, _ := strings.Cut(b.name, " ")
		if r.o.Only != nil && !contains(r.o.Only, word) {
			continue
		}
		for m := range b.variants {
			// Skip the case if the sampling of Every leaves it out, or if it could disrupt the broker.
			if r.o.Every > 1 && r.rnd.IntN(r.o.Every) != 0 || disrupts(m.Bytes) {
				continue
			}
			if err := ctx.Err(); err != nil {
				return err
			}
			c := r.try(ctx, b, m)
			r.count(c)
			if r.o.Report != nil {
				if err := r.o.Report(c); err != nil {
					return err
				}
			}
		}
		if err := r.healthy(ctx); err != nil {
			r.unhealthy("after "+b.name, err)
		}
	}
	return nil
}

// disrupts reports whether a case could be a valid request to stop the broker or to close another client's connection.
// A broker without authentication would obey it.
func disrupts(frame []byte) bool {
	if len(frame) <= protocol.HeaderSize {
		return false
	}
	h := protocol.HeaderOf(frame)
	return h.Magic() == protocol.MagicRequest && (h.Opcode() == protocol.OpDrain || h.Opcode() == protocol.OpKill) &&
		len(bytes.Trim(frame[protocol.HeaderSize:], "\x00")) > 0
}

func contains(list []string, name string) bool {
	for _, n := range list {
		if strings.EqualFold(n, name) {
			return true
		}
	}
	return false
}

func (r *suiteRun) count(c MalformedCase) {
	r.result.Cases++
	switch c.Verdict {
	case Refused:
		r.result.Refused++
	case Closed:
		r.result.Closed++
	case Accepted:
		r.result.Accepted++
	case Silent:
		r.result.Silent++
	}
	if c.Failed != "" {
		r.result.Failed++
	}
}

// pingID is the correlation id of the PING after a case.
const pingID = 0x6D616C666F726D

// try sends the mutation m of the frame b on its own connection, and judges the outcome. The case fails if the broker
// stays silent, or accepts a frame that it must refuse.
func (r *suiteRun) try(ctx context.Context, b *base, m annotate.Malformed) MalformedCase {
	c := MalformedCase{Base: b.name, Field: m.Field, What: m.What, Must: m.Must, Bytes: m.Bytes}
	start := time.Now()
	var err error
	c.Verdict, c.Status, err = r.send(ctx, b, m)
	c.Micros = time.Since(start).Microseconds()
	switch {
	case err != nil:
		c.Failed = err.Error()
	case c.Verdict == Silent:
		c.Failed = fmt.Sprintf("no response and no close within %v", r.o.Patience)
	case c.Must && c.Verdict == Accepted:
		c.Failed = "accepted although malformed"
	}
	return c
}

// preambleID is the correlation id of the preamble.
const preambleID = 0x70726561

// preamble returns the valid frames that are sent before a mutation of b, such as HELLO and OPEN, to set up what it
// refers to. They have the correlation ID preambleID, by which read ignores their responses.
func preamble(b *base) (p []byte, err error) {
	for _, words := range b.before {
		f, err := annotate.Build(append(words, fmt.Sprintf("correlation=%d", preambleID)), zero)
		if err != nil {
			return nil, fmt.Errorf("%v: %w", words, err)
		}
		p = append(p, f...)
	}
	return p, nil
}

// send opens a connection, sends b's setup frames and the mutation m, half-closes the connection, and classifies what
// the broker answers. If the run has credentials, it logs in after HELLO, except for the requests that must not
// succeed. A mutation that ends at a frame boundary is followed by a PING, whose PONG shows that the broker accepted a
// frame that gets no response.
func (r *suiteRun) send(ctx context.Context, b *base, m annotate.Malformed) (v Verdict, status string, err error) {
	out, err := preamble(b)
	if err != nil {
		return "", "", err
	}
	// Do not log in for AUTH, DRAIN and KILL, because the broker would execute them for an admin.
	logsIn := r.o.Enter != nil && len(b.before) > 0 && b.name != "AUTH" && b.name != "DRAIN" && b.name != "KILL"
	dialing, cancel := context.WithTimeout(ctx, r.o.Patience)
	defer cancel()
	dial := r.o.Dial
	if dial == nil {
		dial = func(ctx context.Context) (net.Conn, error) {
			return netutil.Dialer{}.DialContext(ctx, "tcp", r.o.Addr)
		}
	}
	conn, err := dial(dialing)
	if err != nil {
		return "", "", fmt.Errorf("the broker does not accept connections: %w", err)
	}
	defer func() {
		if tcp, ok := conn.(*net.TCPConn); ok {
			_ = tcp.SetLinger(0) // so that thousands of cases leave no ports in TIME_WAIT
		}
		_ = conn.Close() // nothing is expected any more
	}()
	if err := conn.SetDeadline(time.Now().Add(r.o.Patience)); err != nil {
		return "", "", err
	}
	in := protocol.NewReader(conn)
	if logsIn {
		hello := protocol.HeaderOf(out).FrameSize()
		if _, err := conn.Write(out[:hello]); err != nil {
			return "", "", err
		}
		if _, err := in.Next(); err != nil {
			return "", "", fmt.Errorf("HELLO: %w", err)
		}
		if err := r.o.Enter(conn, in); err != nil {
			return "", "", err
		}
		out = out[hello:]
	}
	// Send the remaining setup frames and the mutation, and classify the answer.
	out = append(out, m.Bytes...)
	if whole(m.Bytes) && !b.legacy {
		var ping protocol.Header
		ping.PutPing(protocol.MagicPing, 1, pingID)
		out = append(out, ping[:]...)
	}
	_, writeErr := conn.Write(out) // the broker may hang up before all is written
	if half, ok := conn.(interface{ CloseWrite() error }); ok && writeErr == nil {
		_ = half.CloseWrite() // the broker may have hung up already
	}
	if !b.legacy {
		return read(in)
	}
	if h, n, err := protocol.ParseLegacyHello(m.Bytes); err == nil && n > 0 && h.Kind == protocol.LegacyConsume {
		return readLegacyConsumer(conn)
	}
	return readLegacy(conn)
}

// readLegacyConsumer judges a well-formed consumer handshake. The broker keeps serving a half-closed HermitMQ
// consumer, so a connection that stays open was accepted.
func readLegacyConsumer(conn net.Conn) (Verdict, string, error) {
	if err := conn.SetReadDeadline(time.Now().Add(20 * time.Millisecond)); err != nil {
		return "", "", err
	}
	v, status, err := readLegacy(conn)
	if v == Silent {
		v = Accepted
	}
	return v, status, err
}

// readLegacy classifies the broker's answer to a handshake of the legacy HermitMQ protocol, which has no frames or
// error codes. It reads until the connection closes: any data means accepted, none means closed, and a timeout means
// silent.
func readLegacy(conn net.Conn) (Verdict, string, error) {
	n, err := io.Copy(io.Discard, io.LimitReader(conn, 1<<20))
	switch {
	case errors.Is(err, os.ErrDeadlineExceeded):
		return Silent, "", nil
	case n > 0:
		return Accepted, fmt.Sprintf("%d bytes", n), nil
	}
	return Closed, "", nil
}

// whole reports whether b ends at a frame boundary, so that a PING after it is parsed as one.
func whole(b []byte) bool {
	for len(b) > 0 {
		if len(b) < protocol.HeaderSize {
			return false
		}
		n := protocol.HeaderOf(b).FrameSize()
		if n > uint64(len(b)) {
			return false
		}
		b = b[n:]
	}
	return true
}

// read classifies the broker's frames after a case, until the connection ends, ignoring the responses to the setup
// frames. Any error status means refused, and is returned as status. Otherwise a successful response, or the PONG for
// the PING after the case, means accepted. Without either, the case is closed, or silent after a timeout.
func read(in *protocol.Reader) (v Verdict, status string, err error) {
	for {
		f, err := in.Next()
		if err != nil {
			var refused *protocol.Error
			switch {
			case errors.As(err, &refused):
				return "", "", fmt.Errorf("the broker's response is malformed: %w", err)
			case errors.Is(err, os.ErrDeadlineExceeded):
				if v == "" {
					v = Silent
				}
				return v, status, nil
			case v == "":
				v = Closed
			}
			if !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF) && v == Closed {
				status = "reset" // the connection did not end with an orderly close
			}
			return v, status, nil
		}
		h := protocol.HeaderOf(f)
		code := protocol.OK
		switch h.Magic() {
		case protocol.MagicResponse:
			if h.Correlation() == preambleID {
				continue
			}
			code = h.Status()
		case protocol.MagicAck:
			code = h.AckStatus()
		case protocol.MagicGoAway:
			code = h.GoAwayStatus()
		case protocol.MagicPong:
			if v == "" && h.Correlation() == pingID {
				v = Accepted // no error was returned
			}
			continue
		default:
			continue
		}
		if code != protocol.OK {
			v, status = Refused, code.Name()
		} else if v == "" {
			v = Accepted
		}
	}
}
