package nc

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/inspect"
	"github.com/millrace-mq/millrace/cmd/millrace/nc/pcap"
	"github.com/millrace-mq/millrace/cmd/millrace/nc/session"
	"github.com/millrace-mq/millrace/internal/display"
)

const (
	maxHexText   = 64 << 20 // bytes of hexadecimal text, which is read whole
	defaultPort  = 7654
	maxFollowed  = 1024 // connections of a session that are followed at once
	sniffedBytes = 4096
)

// decoding is one run of nc decode.
type decoding struct {
	c       *cli.Call
	print   *printer
	most    int64 // frames; 0 = all
	frames  int64
	skipped int64
}

// errEnough ends a decoding that showed as many frames as were asked for.
var errEnough = errors.New("enough")

// Decode is nc decode.
var Decode = cli.Command{
	Name:    "nc decode",
	Offline: true,
	Args:    "[FILE | -]",
	MaxArgs: 1,
	Summary: "Decode the frames of a stream, segment, session or capture",
	Help: "# Input\n" +
		"Reads FILE or standard input: raw traffic, a segment (.wal), an index (.idx), a session (.mrs), a capture " +
		"(pcap, pcapng), or a hex dump from xxd, hexdump -C or this command. The format is detected from the first " +
		"bytes, or set with --as.\n" +
		"# Invalid bytes\n" +
		"After invalid bytes it searches for the next valid frame, by checksum for DATA frames and by every field for " +
		"others. Skipped bytes are reported in place and in total. Zeros at the end of a segment do not count.\n" +
		"The exit code is 6 if bytes were skipped or a frame is invalid.",
	Prepare: `millrace nc frame OPEN key=orders > open.bin`,
	Examples: "millrace nc decode open.bin # field by field\n" +
		"millrace nc decode --words open.bin # in the syntax of nc frame",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		as := cli.ChoiceVar(fs, "as", "auto", "`KIND` of input: auto, raw, hex, wal, idx, mrs or pcap", "raw", "hex", "wal", "idx", "mrs", "pcap")
		port := fs.Uint("port", defaultPort, "`PORT` of the broker in a capture")
		most := fs.Int64("n", 0, "show `N` frames at most; 0 = all")
		l := displayFlags(fs)
		return func(ctx context.Context, c *cli.Call) (err error) {
			in, name := c.Input(ctx), "-"
			if len(c.Args) > 0 {
				name = c.Args[0]
			}
			if name != "-" {
				f, err := os.Open(name)
				if err != nil {
					return openError(err)
				}
				defer func() { _ = f.Close() }() // opened read-only
				in = f
			}
			r := bufio.NewReaderSize(in, 64<<10)
			kind := *as
			if kind == "auto" {
				if kind, err = sniff(r); err != nil {
					return err
				}
			}
			if kind == "idx" {
				if name == "-" {
					return cli.Usagef("nc decode: an index must be given as a file, in the same directory as its log")
				}
				return inspect.Dump(ctx, c, name, inspect.Options{Most: *most})
			}
			d := &decoding{c: c, print: newPrinter(c, *l), most: *most}
			return d.finish(d.run(ctx, r, kind, uint16(*port)))
		}
	},
}

// displayFlags registers how frames are shown.
func displayFlags(fs *flag.FlagSet) *displayOptions {
	l := &displayOptions{}
	fs.BoolVar(&l.heads, "heads", false, "one line for each frame")
	fs.BoolVar(&l.words, "words", false, "print each frame in the syntax of nc frame")
	fs.IntVar(&l.bytes, "bytes", 0, "show `N` bytes of a field at most; 0 = 64, -1 = all")
	fs.IntVar(&l.records, "records", 0, "show `N` records of a DATA frame; 0 = 8, -1 = all")
	return l
}

// openError gives a file that is not there its exit code.
func openError(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return cli.WithCode(cli.ExitNotFound, err)
	}
	return err
}

// sniff detects the input format from its first bytes.
func sniff(r *bufio.Reader) (string, error) {
	head, err := r.Peek(sniffedBytes)
	if err != nil && !errors.Is(err, io.EOF) && !errors.Is(err, bufio.ErrBufferFull) {
		return "", err
	}
	switch {
	case bytes.HasPrefix(head, []byte(session.Magic)):
		return "mrs", nil
	case bytes.HasPrefix(head, []byte("MRIX")):
		return "idx", nil
	case pcap.IsCapture(head):
		return "pcap", nil
	case session.LooksLikeHex(head):
		return "hex", nil
	}
	return "raw", nil
}

// run decodes the input according to its kind: hexadecimal text, a recorded session, a capture, or else raw frames.
func (d *decoding) run(ctx context.Context, r io.Reader, kind string, port uint16) error {
	switch kind {
	case "hex":
		text, err := io.ReadAll(io.LimitReader(r, maxHexText+1))
		if err != nil {
			return err
		}
		if len(text) > maxHexText {
			return cli.Usagef("nc decode: more than %d bytes of hexadecimal text; convert it with xxd -r", maxHexText)
		}
		b, err := session.Hex(text)
		if err != nil {
			return cli.WithCode(cli.ExitUsage, err)
		}
		return d.stream(ctx, bytes.NewReader(b))
	case "mrs":
		return d.session(ctx, r)
	case "pcap":
		return d.capture(ctx, r, port)
	}
	return d.stream(ctx, r)
}

// finish turns the error of a decoding into the command's result. Reaching the limit of -n is success. Damaged input,
// skipped bytes and invalid frames give the exit code for damage, and the skipped bytes are reported.
func (d *decoding) finish(err error) error {
	if errors.Is(err, errEnough) {
		err = nil
	}
	if err == nil && d.skipped > 0 {
		d.c.Notice("%s; skipped %d bytes that were not frames", cli.Plural(int(d.frames), "frame"), d.skipped)
	}
	switch {
	case errors.Is(err, session.ErrDamaged), errors.Is(err, pcap.ErrFormat):
		return cli.WithCode(cli.ExitDamage, err)
	case err == nil && (d.skipped > 0 || d.print.wrong > 0):
		return cli.WithCode(cli.ExitDamage, nil)
	}
	return err
}

// stream shows one stream of frames.
func (d *decoding) stream(ctx context.Context, r io.Reader) error {
	s := session.NewScanner(r)
	return d.drain(ctx, s, shown{})
}

// drain prints the scanner's frames, and the invalid bytes between them, until it ends or needs more input. of has the
// connection, direction and time to show with each. It counts frames and skipped bytes, and returns errEnough once -n
// frames are shown.
func (d *decoding) drain(ctx context.Context, s *session.Scanner, of shown) error {
	for ctx.Err() == nil {
		p, err := s.Next()
		if errors.Is(err, io.EOF) || errors.Is(err, session.ErrMore) {
			return nil
		}
		if err != nil {
			return err
		}
		of.Piece = p
		if !p.Frame && !p.Zeros {
			d.skipped += p.Size
		}
		if err := d.print.print(of); err != nil {
			return err
		}
		if p.Frame {
			d.frames++
		}
		if d.most > 0 && d.frames >= d.most {
			return errEnough
		}
	}
	return ctx.Err()
}

// connStreams splits the bytes of a recorded session or capture into frames, separately for each direction of each
// connection.
type connStreams struct {
	d     *decoding
	feeds map[streamKey]*session.Feed
}

// streamKey is one direction of a connection.
type streamKey struct {
	connection uint32
	direction  string
}

// give adds bytes to the direction of a connection that of names, and prints the frames that they complete.
func (t *connStreams) give(ctx context.Context, of shown, b []byte) error {
	key := streamKey{of.connection, of.direction}
	f := t.feeds[key]
	if f == nil {
		if len(t.feeds) >= 2*maxFollowed {
			return fmt.Errorf("more than %d connections", maxFollowed)
		}
		f = session.NewFeed()
		t.feeds[key] = f
	}
	f.Give(b)
	return t.d.drain(ctx, &f.Scanner, of)
}

// end finishes the direction of a connection that of names, and prints any bytes left in it that do not make a whole
// frame.
func (t *connStreams) end(ctx context.Context, of shown) error {
	key := streamKey{of.connection, of.direction}
	f := t.feeds[key]
	if f == nil {
		return nil
	}
	f.End()
	delete(t.feeds, key)
	return t.d.drain(ctx, &f.Scanner, of)
}

// rest finishes all streams that are still open at the end of the input, sorted so that the output is the same each
// time.
func (t *connStreams) rest(ctx context.Context) error {
	for _, w := range slices.SortedFunc(maps.Keys(t.feeds), func(a, b streamKey) int {
		return cmp.Or(cmp.Compare(a.connection, b.connection), strings.Compare(b.direction, a.direction))
	}) {
		if err := t.end(ctx, shown{connection: w.connection, direction: w.direction}); err != nil {
			return err
		}
	}
	return nil
}

// session prints the frames of a session that nc tap has recorded, each with its connection, direction and time, and a
// note for each fault that the tap injected.
func (d *decoding) session(ctx context.Context, r io.Reader) error {
	s, err := session.NewReader(r)
	if err != nil {
		return err
	}
	t := &connStreams{d: d, feeds: map[streamKey]*session.Feed{}}
	for {
		c, err := s.Next()
		if errors.Is(err, io.EOF) {
			return t.rest(ctx)
		}
		if err != nil {
			return errors.Join(t.rest(ctx), err)
		}
		of := shown{connection: c.Connection, at: s.Head.Started.Add(c.Delta), direction: toClient}
		if c.Kind == session.FromClient || c.Kind == session.ClientClosed {
			of.direction = toBroker
		}
		switch c.Kind {
		case session.FromClient, session.FromBroker:
			err = t.give(ctx, of, c.Bytes)
		case session.ClientClosed, session.BrokerClosed:
			err = t.end(ctx, of)
		case session.Fault:
			err = d.print.note("connection %d: %s", c.Connection, c.Bytes)
		}
		if err != nil {
			return err
		}
	}
}

// capture prints the frames in the TCP connections of a packet capture, in which the broker has the given port. It
// notes where bytes are missing from the capture, and ends with a summary of the packets.
func (d *decoding) capture(ctx context.Context, r io.Reader, port uint16) error {
	p, err := pcap.NewReader(r)
	if err != nil {
		return err
	}
	p.Port = port
	t := &connStreams{d: d, feeds: map[streamKey]*session.Feed{}}
	for {
		b, err := p.Next()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return errors.Join(t.rest(ctx), err)
		}
		of := shown{connection: b.Connection + 1, at: b.At, direction: toClient}
		if b.FromClient {
			of.direction = toBroker
		}
		if b.Lost > 0 {
			if err := d.print.note("connection %d: %d bytes are not in the capture", of.connection, b.Lost); err != nil {
				return err
			}
		}
		if err := t.give(ctx, of, b.Bytes); err != nil {
			return err
		}
	}
	d.c.Notice("%s, %s, %d without TCP, %s missing", display.Count(p.Stats.Packets, "packet"), display.Count(p.Stats.Flows, "connection"),
		p.Stats.Other, display.Count(p.Stats.Lost, "byte"))
	return t.rest(ctx)
}
