package nc

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/nc/session"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/annotate"
)

// Tap is nc tap.
var Tap = cli.Command{
	Name:    "nc tap",
	Offline: true,
	Summary: "Proxy that shows and records traffic and injects faults",
	Help: "# Showing and recording\n" +
		"Clients connect to --listen, and the tap connects to --to. It shows every frame in both directions, and each " +
		"response's latency. --record writes a session file (.mrs) for nc decode, nc replay and nc export.\n" +
		"The tap stops on Ctrl-C, or if the recording cannot be written. It accepts any client. --listen 127.0.0.1:0 " +
		"picks a free port and prints it on standard error.\n" +
		"# Faults\n" +
		"--delay, --split, --flip, --drop and --truncate inject network faults. They depend on --seed, the connection " +
		"number and the direction, so a run can be repeated; without --seed, one is chosen and printed. The output and " +
		"the recording show the traffic after the faults. Tokens, proofs and password keys are replaced by asterisks.",
	Prepare: `rm -f session.mrs`,
	Examples: "millrace nc tap --listen 127.0.0.1:0 --record session.mrs # show and record traffic\n" +
		"millrace nc tap --listen 127.0.0.1:0 --flip 0.0001 --delay 1ms..20ms --seed 7 # a reproducible faulty network",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		listen := fs.String("listen", "127.0.0.1:7999", "`HOST:PORT` for clients")
		to := fs.String("to", "127.0.0.1:7654", "`HOST:PORT` of the broker")
		record := fs.String("record", "", "write the session to `FILE`, which must not exist")
		only := fs.String("show", "", "show only these `NAMES`: comma-separated opcodes and classes; none = nothing")
		full := fs.Bool("full", false, "show frames field by field")
		f := faultFlags(fs)
		return func(ctx context.Context, c *cli.Call) (err error) {
			if err := f.read(fs); err != nil {
				return cli.Usagef("nc tap: %w", err)
			}
			*to = cli.WithDefaultPort(*to)
			l, err := net.Listen("tcp", *listen)
			if err != nil {
				return err
			}
			t := &tapping{print: newPrinter(c, displayOptions{heads: !*full}), feeds: map[streamKey]*session.Feed{}, veils: map[streamKey]*session.Veil{}, asked: map[asked]time.Time{}, show: splitNames(*only)}
			if *record != "" {
				file, err := os.OpenFile(*record, os.O_WRONLY|os.O_CREATE|os.O_EXCL, privateFile)
				if err != nil {
					return errors.Join(err, l.Close())
				}
				defer func() { err = errors.Join(err, t.out.Flush(), file.Close()) }()
				t.begin = c.Now()
				t.out, err = session.NewWriter(file, session.Head{Program: "millrace nc tap", Started: t.begin, Listen: l.Addr().String(), To: *to, Seed: f.faults.Seed, Faults: f.faults.String()})
				if err != nil {
					return errors.Join(err, l.Close())
				}
			}
			c.Notice("%s → %s", l.Addr(), *to)
			if f.faults.Some() {
				c.Notice("faults: %s", f.faults.String())
			}
			return ServeProxy(ctx, l, ProxyOptions{To: *to, Faults: f.faults, Observe: t.observe})
		}
	},
}

// faultFlagSet are the flags of faults as texts.
type faultFlagSet struct {
	faults                       ProxyFaults
	delay, split, drop, truncate *string
}

func faultFlags(fs *flag.FlagSet) *faultFlagSet {
	f := &faultFlagSet{
		delay:    fs.String("delay", "", "wait before each write: `DURATION` or FROM..TO"),
		split:    fs.String("split", "", "write this many `BYTES` at a time: N or FROM..TO, such as 1..7"),
		drop:     fs.String("drop", "", "reset the connection after this many `BYTES` in one direction: N or FROM..TO"),
		truncate: fs.String("truncate", "", "close one direction after this many `BYTES`: N or FROM..TO"),
	}
	fs.Float64Var(&f.faults.Flip, "flip", 0, "flip a bit of each byte with this `PROBABILITY`")
	fs.StringVar(&f.faults.Only, "only", "", "inject faults only into traffic from `SIDE`: client or broker")
	fs.Uint64Var(&f.faults.Seed, "seed", 0, "random seed `N` for the faults; chosen if omitted")
	return f
}

// read parses and checks the flags that describe faults, and stores the result in f.faults. Without --seed it chooses a
// random seed, which the tap prints so that the run can be repeated.
func (f *faultFlagSet) read(fs *flag.FlagSet) (err error) {
	if *f.delay != "" {
		if f.faults.Delay, err = parseFaultDelay(*f.delay); err != nil {
			return fmt.Errorf("--delay: %w", err)
		}
	}
	for _, p := range []struct {
		name, text string
		to         *[2]int64
	}{{"--drop", *f.drop, &f.faults.Drop}, {"--truncate", *f.truncate, &f.faults.Truncate}} {
		if p.text != "" {
			if *p.to, err = parseFaultBytes(p.text); err != nil {
				return fmt.Errorf("%s: %w", p.name, err)
			}
		}
	}
	if *f.split != "" {
		r, err := parseFaultBytes(*f.split)
		if err != nil || r[1] > 1<<20 {
			return fmt.Errorf("--split %s: bytes from 1 to 1 MiB", *f.split)
		}
		f.faults.Split = [2]int{int(r[0]), int(r[1])}
	}
	switch {
	case f.faults.Flip < 0 || f.faults.Flip > 1:
		return fmt.Errorf("--flip %g: a probability is from 0 to 1", f.faults.Flip)
	case f.faults.Only != "" && f.faults.Only != "client" && f.faults.Only != "broker":
		return fmt.Errorf("--only %s: client or broker", f.faults.Only)
	case !cli.Given(fs, "seed"):
		f.faults.Seed = rand.Uint64() >> 32 // short enough to be typed
	}
	return nil
}

// splitNames reads a list of names; nil is all.
func splitNames(text string) []string {
	if text == "" {
		return nil
	}
	return strings.Split(strings.ToUpper(text), ",")
}

// asked is a request whose answer is awaited.
type asked struct {
	connection uint32
	answer     string
}

// tapping shows and records what a tap sees. tap calls it from one goroutine at a time.
type tapping struct {
	print *printer
	out   *session.Writer // nil = nothing is recorded
	begin time.Time
	feeds map[streamKey]*session.Feed
	veils map[streamKey]*session.Veil // of what is recorded
	asked map[asked]time.Time
	show  []string
}

// observe handles one event of a proxied connection: it records the event if --record is given, and prints it. Data is
// collected for each direction until it makes whole frames. When a direction closes, its leftover bytes are printed,
// and if it is the broker's, the unanswered requests are forgotten.
func (t *tapping) observe(e ProxyEvent) error {
	if t.out != nil {
		if err := t.record(e); err != nil {
			return err
		}
	}
	of := shown{connection: e.Connection, at: e.At, direction: toClient}
	if e.Kind == session.FromClient || e.Kind == session.ClientClosed {
		of.direction = toBroker
	}
	w := streamKey{of.connection, of.direction}
	switch e.Kind {
	case session.FromClient, session.FromBroker:
		if t.feeds[w] == nil {
			t.feeds[w] = session.NewFeed()
		}
		t.feeds[w].Give(e.Bytes)
		return t.drain(t.feeds[w], of)
	case session.Opened:
		return t.print.note("%d opened", e.Connection)
	case session.Fault:
		return t.print.note("%d fault: %s", e.Connection, e.Bytes)
	}
	// The remaining events close a direction.
	var err error
	if f := t.feeds[w]; f != nil {
		f.End()
		err = t.drain(f, of)
		delete(t.feeds, w)
	}
	if e.Kind == session.BrokerClosed {
		for a := range t.asked {
			if a.connection == e.Connection {
				delete(t.asked, a)
			}
		}
	}
	return errors.Join(err, t.print.note("%d %s", e.Connection, e.Kind))
}

// record writes an event to the session file. Data first passes through a session.Veil for its direction, which masks
// credentials and may hold bytes back until their frame is complete. When the direction closes, the bytes that are
// still held are written first.
func (t *tapping) record(e ProxyEvent) error {
	c := e.Chunk
	c.Delta = e.At.Sub(t.begin)
	w, kind := streamKey{e.Connection, toClient}, session.FromBroker
	if e.Kind == session.FromClient || e.Kind == session.ClientClosed {
		w.direction, kind = toBroker, session.FromClient
	}
	v := t.veils[w]
	switch e.Kind {
	case session.FromClient, session.FromBroker:
		if v == nil {
			v = session.NewVeil()
			t.veils[w] = v
		}
		if c.Bytes = v.Give(e.Bytes); len(c.Bytes) == 0 {
			return nil
		}
		return t.out.Write(c)
	case session.BrokerClosed, session.ClientClosed:
		if v != nil {
			delete(t.veils, w)
			if rest := v.End(); len(rest) > 0 {
				if err := t.out.Write(session.Chunk{Kind: kind, Connection: c.Connection, Delta: c.Delta, Bytes: rest}); err != nil {
					return err
				}
			}
		}
		return errors.Join(t.out.Write(c), t.out.Flush()) // so that the recording survives a kill of the tap
	}
	return t.out.Write(c)
}

// drain prints the complete frames that a direction has collected, except those that --show leaves out. Hidden requests
// are still timed, so that a response which is shown has its latency.
func (t *tapping) drain(f *session.Feed, of shown) error {
	for {
		p, err := f.Next()
		if errors.Is(err, io.EOF) || errors.Is(err, session.ErrMore) {
			return nil
		}
		if err != nil {
			return err
		}
		of.Piece, of.after = p, 0
		if p.Frame {
			t.time(&of)
		}
		if t.show != nil && p.Frame && !slices.Contains(t.show, annotate.NameOf(p.Bytes)) && !slices.Contains(t.show, protocol.Magic(p.Bytes[0]).String()) {
			continue
		}
		if err := t.print.print(of); err != nil {
			return err
		}
	}
}

// time measures the latency of responses. For a client's frame it notes when the request passed, and for the broker's
// response it sets of.after to the time since then.
func (t *tapping) time(of *shown) {
	if of.direction == toBroker {
		if a := requestKey(of.Bytes); a != "" && len(t.asked) < maxPending {
			// The ACKs of one handle share a key, so keep the oldest request's time.
			if _, waits := t.asked[asked{of.connection, a}]; !waits {
				t.asked[asked{of.connection, a}] = of.at
			}
		}
		return
	}
	key := asked{of.connection, responseKey(of.Bytes)}
	if start, ok := t.asked[key]; ok {
		of.after = of.at.Sub(start)
		delete(t.asked, key)
	}
}

// oneSession records a session for the examples of replay and export. It uses a token, because a password proof cannot
// be replayed.
const oneSession = `umask 077; rm -f session.mrs tap.log; millrace user token "$MILLRACE_USER" > token
millrace nc tap --listen 127.0.0.1:0 --to "$MILLRACE_ADDR" --record session.mrs > tap.txt 2> tap.log &
until grep -q '127.0.0.1:[0-9]' tap.log; do sleep 0.02; done 2> /dev/null
millrace nc ping -n 1 --token-file token -a "$(grep -o '127.0.0.1:[0-9]*' tap.log | head -n 1)"
kill -TERM $!; wait $! || true`
