package nc

import (
	"context"
	"errors"
	"flag"
	"io"
	"os"
	"time"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/nc/pcap"
	"github.com/millrace-mq/millrace/cmd/millrace/nc/session"
	"github.com/millrace-mq/millrace/protocol/annotate"
)

// Export is nc export.
var Export = cli.Command{
	Name:    "nc export",
	Offline: true,
	Args:    "SESSION [PCAP]",
	MinArgs: 1, MaxArgs: 2,
	Summary: "Turn a recorded session into a capture that Wireshark opens",
	Help: "Writes a classic pcap file with the session's times, wrapping the traffic in Ethernet, IPv4 and TCP with handshakes, " +
		"sequence numbers and valid checksums. The broker is 10.0.0.1 and the clients are 10.0.1.x. Without PCAP, or with -, " +
		"it writes to standard output. millrace generate wireshark prints the dissector.",
	Prepare:  oneSession,
	Examples: `millrace nc export session.mrs session.pcap # for Wireshark, with generate wireshark`,
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		port := fs.Uint("port", defaultPort, "`PORT` of the broker in the capture")
		return func(ctx context.Context, c *cli.Call) (err error) {
			in, err := os.Open(c.Args[0])
			if err != nil {
				return openError(err)
			}
			defer func() { _ = in.Close() }() // opened read-only
			s, err := session.NewReader(in)
			if err != nil {
				return damaged(err)
			}
			out := c.Stdout
			toFile := len(c.Args) > 1 && c.Args[1] != "-"
			if toFile {
				f, err := os.OpenFile(c.Args[1], os.O_WRONLY|os.O_CREATE|os.O_TRUNC, privateFile)
				if err != nil {
					return err
				}
				defer func() { err = errors.Join(err, f.Close()) }()
				out = f
			}
			if err := export(ctx, s, pcap.NewWriter(out, uint16(*port))); err != nil || !toFile {
				return err
			}
			return c.Object(map[string]string{"session": c.Args[0], "capture": c.Args[1]}, func(io.Writer) {})
		}
	},
}

// damaged gives a session or capture that is damaged its exit code.
func damaged(err error) error {
	if errors.Is(err, session.ErrDamaged) || errors.Is(err, pcap.ErrFormat) {
		return cli.WithCode(cli.ExitDamage, err)
	}
	return err
}

// export converts a recorded session to a packet capture, event by event. If the session is damaged, the packets before
// the damage are still written.
func export(ctx context.Context, s *session.Reader, w *pcap.Writer) error {
	for ctx.Err() == nil {
		c, err := s.Next()
		if errors.Is(err, io.EOF) {
			return w.Flush()
		}
		if err != nil {
			return errors.Join(damaged(err), w.Flush())
		}
		at := s.Head.Started.Add(c.Delta)
		if at.IsZero() { // the session has no start time, and a capture counts from 1970
			at = time.Unix(0, 0)
		}
		switch c.Kind {
		case session.Opened:
			w.Open(c.Connection, at)
		case session.FromClient, session.FromBroker:
			w.Data(c.Connection, c.Kind == session.FromClient, at, c.Bytes)
		case session.ClientClosed, session.BrokerClosed:
			w.Close(c.Connection, c.Kind == session.ClientClosed, at)
		}
	}
	return ctx.Err()
}

// Wireshark is generate wireshark.
var Wireshark = cli.Command{
	Name:    "generate wireshark",
	Offline: true,
	Summary: "Print a Wireshark dissector",
	Help: "Prints a Lua script for ~/.local/lib/wireshark/plugins/millrace.lua. You can filter on every protocol field " +
		"(millrace.request.opcode, millrace.openreply.handle). Values are shown by name, and a response links to its request " +
		"and shows its latency. It does not verify checksums, as nc decode does, or decode the HermitMQ protocol. tshark " +
		"does not load plugins when it runs as root; name the script with -X lua_script:FILE.",
	Examples: "millrace generate wireshark > millrace.lua # then install it as a plugin",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		port := fs.Uint("port", defaultPort, "`PORT` of the broker")
		return func(_ context.Context, c *cli.Call) error {
			if *port == 0 || *port > 65535 {
				return cli.Usagef("generate wireshark: --port %d: 1 to 65535", *port)
			}
			return c.Object(map[string]string{"lua": annotate.Dissector(uint16(*port))}, func(w io.Writer) { _, _ = io.WriteString(w, annotate.Dissector(uint16(*port))) }) // includes the error of the final flush
		}
	},
}

// privateFile is the mode of a recording or capture, which contains payloads.
const privateFile os.FileMode = 0o600
