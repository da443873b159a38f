package nc

import (
	"bufio"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/nc/session"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/annotate"
)

const dialogueHelp = "one frame per line, in the syntax of nc frame:\n" +
	"  OPEN key=orders                       an opcode and its fields\n" +
	"  PRODUCE topic=orders key=k value=hi   topic= opens the partition first, if a handle is needed\n" +
	"  SUBSCRIBE topic=orders from=start     deliveries are shown as they arrive\n" +
	"  CREDIT subscription=1 credit=4096     PING                raw hex:0201ff\n" +
	"  wait 2s     show incoming frames for this long\n" +
	"  explain OPEN | explain 17             describe an opcode or code\n" +
	"  close       close the sending side of the connection\n" +
	"  help        this\n" +
	"  quit\n"

// Command is nc.
var Command = cli.Command{
	Name:    "nc",
	Summary: "Send frames by hand and decode the responses",
	Help: "# The session\n" +
		"Connects, sends HELLO, and sends a frame for each line of standard input. Frames in both directions are shown " +
		"field by field, or one per line with --heads. After each line it waits up to --timeout for the response. Fields " +
		"have the names shown in the output, and a missing correlation is numbered automatically. topic= in place of " +
		"handle= first opens the partition (partition=, default 0) and uses its handle.\n" +
		"It exits --linger after the input has ended and every response has arrived. The broker's PINGs are answered and " +
		"not shown. With --user or --token-file, HELLO and AUTH are sent and not shown.\n" +
		"# Input\n" +
		"It reads " + dialogueHelp + "\n" +
		"# Exit codes\n" +
		"The exit code is 1 if the broker closed the connection before the input ended.",
	Examples: `echo PING | millrace nc # each frame explained, field by field
printf '%s\n' 'PRODUCE topic=orders key=k value=hi' 'STATS' | millrace nc --heads # a line for each frame`,
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		raw := fs.Bool("raw", false, "do not send HELLO")
		linger := 100 * time.Millisecond
		cli.DurationVar(fs, &linger, "linger", linger, "keep showing frames for `DURATION` after the input ends")
		l := displayFlags(fs)
		return func(ctx context.Context, c *cli.Call) error {
			open := func() (*brokerConn, error) { return dial(ctx, c) }
			if c.Named() && !*raw { // HELLO and AUTH are sent but not printed
				open = func() (*brokerConn, error) { l, _, err := greet(ctx, c); return l, err }
			}
			conn, err := open()
			if err != nil {
				return err
			}
			d := &dialogue{c: c, conn: conn.conn, print: newPrinter(c, *l), linger: linger, handles: map[string]uint32{}, pending: map[string]time.Time{}, changed: make(chan struct{}, 1)}
			return d.run(ctx, !*raw && !c.Named())
		}
	},
}

// maxPending bounds the requests whose time is remembered.
const maxPending = 4096

// dialogue is one run of nc.
type dialogue struct {
	c       *cli.Call
	conn    net.Conn
	print   *printer
	linger  time.Duration
	next    uint64 // correlation, sequence
	sent    int64  // bytes
	handles map[string]uint32

	changed chan struct{} // a frame arrived

	// mu guards what the receiving side changes.
	mu      sync.Mutex
	pending map[string]time.Time // pending requests, keyed by the name of their response
	last    []byte               // the last OPEN reply, for its handle
	ended   error                // the receiver's error; nil while it runs
}

// run sends HELLO if hello is set, and then executes the lines of input while another goroutine prints what arrives. At
// the end of the input it waits for the outstanding responses, and then for --linger.
func (d *dialogue) run(ctx context.Context, hello bool) (err error) {
	received := make(chan struct{})
	go d.receive(received)
	stop := context.AfterFunc(ctx, func() { _ = d.conn.Close() }) // ends both sides
	defer func() {
		stop()
		_ = d.conn.Close() // it may be closed already
		<-received
	}()
	if hello {
		if err := d.send([]string{"HELLO"}); err != nil {
			return err
		}
	}
	d.c.Notice("connected to %s; type help for the syntax", d.c.Addr)
	err = d.lines(ctx)
	if errors.Is(err, errEnough) {
		return d.result(nil)
	}
	if err == nil {
		d.await(d.c.Patience(), func() bool { return len(d.pending) == 0 })
		d.await(d.linger, func() bool { return false })
	}
	return d.result(err)
}

// result returns the error with which nc exits. A failure to print takes precedence, then err, and then the fact that
// the broker closed the connection.
func (d *dialogue) result(err error) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.print.err != nil {
		return d.print.err
	}
	if err == nil && d.ended != nil {
		return fmt.Errorf("the broker closed the connection (%w)", d.ended)
	}
	return err
}

// lines executes each line of input until the input or the connection ends. A syntax error is reported, and the session
// goes on.
func (d *dialogue) lines(ctx context.Context) error {
	in := bufio.NewScanner(d.c.Input(ctx))
	in.Buffer(nil, maxLine)
	for in.Scan() {
		words, err := annotate.Words(in.Text())
		if err == nil && len(words) > 0 {
			err = d.line(words)
		}
		var mistake wordError
		switch {
		case errors.As(err, &mistake):
			d.c.Notice("%v", mistake.error)
		case err != nil:
			return err
		}
		if d.over() != nil {
			return nil
		}
	}
	return errors.Join(in.Err(), ctx.Err())
}

// wordError is a syntax error in one line, which does not end the session.
type wordError struct{ error }

// Unwrap returns the wrapped error.
func (e wordError) Unwrap() error { return e.error }

// line executes one line of input: one of nc's own commands, such as wait or quit, or else a frame to send. quit
// returns errEnough, and a mistake in the line returns a wordError, after which the session goes on.
func (d *dialogue) line(words []string) error {
	switch words[0] {
	case "quit", "exit":
		return errEnough
	case "help", "?":
		d.c.Notice("%s", strings.TrimSpace(dialogueHelp))
		return nil
	case "wait":
		wait := time.Second
		if len(words) > 1 {
			var err error
			if wait, err = protocol.ParseDuration(words[1]); err != nil {
				return wordError{err}
			}
		}
		d.await(wait, func() bool { return false })
		return nil
	case "close":
		if half, ok := d.conn.(interface{ CloseWrite() error }); ok {
			return half.CloseWrite()
		}
		return nil
	case "explain":
		for _, w := range words[1:] {
			if err := explain(d.c, w); err != nil {
				return wordError{err}
			}
		}
		return nil
	}
	return d.send(words)
}

// send builds a frame from the words of a line, filling in a handle and a correlation ID if needed. It prints the frame
// as decoded from its bytes, sends it, and waits up to --timeout for the response if one is due. After a failed write
// it waits for --linger, so that the broker's last frames are still shown.
func (d *dialogue) send(words []string) error {
	words, err := d.withHandle(words)
	if err != nil {
		return err
	}
	words = d.withNumber(words)
	b, err := annotate.Build(words, d.c.Now())
	if err != nil {
		return wordError{err}
	}
	d.next++
	responseID := requestKey(b)
	if responseID != "" {
		d.mu.Lock()
		if len(d.pending) < maxPending {
			d.pending[responseID] = time.Now()
		}
		d.mu.Unlock()
	}
	// Print the frame as a receiver would decode it.
	s := session.NewScanner(strings.NewReader(string(b)))
	for {
		p, err := s.Next()
		if errors.Is(err, io.EOF) {
			break
		}
		p.Pos += d.sent
		if err := d.print.print(shown{Piece: p, direction: toBroker}); err != nil {
			return err
		}
	}
	d.sent += int64(len(b))
	if _, err := d.conn.Write(b); err != nil {
		d.await(d.linger, func() bool { return false })
		return err
	}
	if responseID != "" {
		d.await(d.c.Patience(), func() bool { _, waits := d.pending[responseID]; return !waits })
	}
	return nil
}

// withNumber adds the next number to the words of a frame, as a request's correlation ID or a PRODUCE's sequence,
// unless the user gave one. Frames that need no such number are returned unchanged.
func (d *dialogue) withNumber(words []string) []string {
	field := "correlation"
	switch strings.ToUpper(words[0]) {
	case "PRODUCE":
		field = "sequence"
	case "RAW", "DATA", "RESPONSE", "ACK", "DELIVER", "CREDIT", "GOAWAY", "PEER":
		return words
	}
	if slices.ContainsFunc(words, func(w string) bool { return strings.HasPrefix(w, field+"=") }) {
		return words
	}
	return append(slices.Clone(words), fmt.Sprintf("%s=%d", field, d.next+1))
}

// withHandle replaces topic= and partition= in a line with the partition's handle. It opens the partition first if the
// session has no handle for it.
func (d *dialogue) withHandle(words []string) ([]string, error) {
	topic, partition, rest := "", "0", []string{}
	for _, w := range words {
		if t, ok := strings.CutPrefix(w, "topic="); ok {
			topic = t
		} else if p, ok := strings.CutPrefix(w, "partition="); ok {
			partition = p
		} else {
			rest = append(rest, w)
		}
	}
	if topic == "" {
		return words, nil
	}
	place := topic + "/" + partition
	if d.handles[place] == 0 {
		if err := d.send([]string{"OPEN", "key=" + topic, "partition=" + partition}); err != nil {
			return nil, err
		}
		var reply protocol.OpenReply
		d.mu.Lock()
		err := reply.Decode(d.last)
		d.last = nil
		d.mu.Unlock()
		if err != nil || reply.Handle == 0 {
			return nil, wordError{fmt.Errorf("%s was not opened", place)}
		}
		d.handles[place] = reply.Handle
	}
	return append(rest, "handle="+strconv.FormatUint(uint64(d.handles[place]), 10)), nil
}

// requestKey returns the key under which a client's frame waits for its response, or "" if it gets none. responseKey
// gives the same key for that response.
func requestKey(b []byte) string {
	if len(b) < protocol.HeaderSize {
		return ""
	}
	switch h := protocol.HeaderOf(b); h.Magic() {
	case protocol.MagicRequest:
		return fmt.Sprintf("response %d", h.Correlation())
	case protocol.MagicPing:
		return fmt.Sprintf("pong %d", h.Correlation())
	case protocol.MagicProduce:
		if h.Level() != protocol.LevelNone {
			return fmt.Sprintf("ack %d", h.Handle())
		}
	}
	return ""
}

// responseKey returns the key under which the request that a broker's frame answers is waiting (see requestKey), or ""
// if it answers none. An ACK that announces further ones does not end the wait.
func responseKey(b []byte) string {
	switch h := protocol.HeaderOf(b); h.Magic() {
	case protocol.MagicResponse:
		return fmt.Sprintf("response %d", h.Correlation())
	case protocol.MagicPong:
		return fmt.Sprintf("pong %d", h.Correlation())
	case protocol.MagicAck:
		if h.AckFlags()&protocol.AckMore == 0 {
			return fmt.Sprintf("ack %d", h.Handle())
		}
	}
	return ""
}

// receive prints incoming frames until the connection closes.
func (d *dialogue) receive(done chan struct{}) {
	defer close(done)
	s := session.NewScanner(d.conn)
	for {
		p, err := s.Next()
		if err != nil {
			d.mu.Lock()
			d.ended = err
			d.mu.Unlock()
			d.wake()
			return
		}
		d.take(p)
		d.wake()
	}
}

// take prints a frame from the broker, with the time since its request, and ends the wait for it. It answers a PING
// without printing it, and keeps the reply to OPEN for withHandle.
func (d *dialogue) take(p session.Piece) {
	of := shown{Piece: p, direction: toClient}
	key := ""
	if p.Frame {
		h := protocol.HeaderOf(p.Bytes)
		if h.Magic() == protocol.MagicPing {
			var pong protocol.Header
			pong.PutPing(protocol.MagicPong, h.Timestamp(), h.Correlation())
			_, _ = d.conn.Write(pong[:]) // an error is seen by the next read
			return
		}
		key = responseKey(p.Bytes)
	}
	d.mu.Lock()
	start, ok := d.pending[key]
	if ok {
		of.after = time.Since(start)
	}
	d.mu.Unlock()
	_ = d.print.print(of) // the first error is reported at the end
	d.mu.Lock()
	delete(d.pending, key)
	if p.Frame {
		if h := protocol.HeaderOf(p.Bytes); h.Magic() == protocol.MagicResponse && h.Opcode() == protocol.OpOpen && h.Status() == protocol.OK {
			d.last = slices.Clone(p.Bytes[protocol.HeaderSize:])
		}
	}
	d.mu.Unlock()
}

func (d *dialogue) wake() {
	concurrent.Wake(d.changed)
}

// over returns the error that ended the receiving of frames, or nil while the connection is open.
func (d *dialogue) over() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.ended
}

// await waits until enough, which is called under the lock, returns true, the connection closes, or patience elapses.
func (d *dialogue) await(patience time.Duration, enough func() bool) {
	timer := time.NewTimer(patience)
	defer timer.Stop()
	for {
		d.mu.Lock()
		ready := enough() || d.ended != nil
		d.mu.Unlock()
		if ready {
			return
		}
		select {
		case <-d.changed:
		case <-timer.C:
			return
		}
	}
}
