package nc

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"slices"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol/annotate"
)

// maxLine is the maximum length of an input line, in bytes.
const maxLine = 1 << 20

// Frame is nc frame.
var Frame = cli.Command{
	Name:    "nc frame",
	Offline: true,
	Args:    "[NAME [FIELD=VALUE]… | -]",
	MaxArgs: -1,
	Summary: "Encode frames from text",
	Help: "# Frames\n" +
		"NAME is an opcode (OPEN, SUBSCRIBE, …), a class (DATA, PRODUCE, CREDIT, PING, …) or raw with hex:DIGITS. Fields " +
		"have the names that nc decode shows, and default to 0 or empty. Sizes, counts and checksums are computed unless " +
		"you give them, which lets you write wrong ones. PRODUCE also takes the fields of a message: key=, value=, " +
		"lane=, deliverAt=+10s.\n" +
		`Values are numbers, names (durable, noCreate+…), max, text, "text with \n", hex:00ff, zero:1000; times ` +
		"2026-11-30T10:00:00Z or +10s; positions start, end, 45678, -100, -15m.\n" +
		"# Input and output\n" +
		"Without arguments, or with -, one frame per line is read from standard input; # begins a comment. The bytes go " +
		"to standard output.",
	Examples: "millrace nc frame OPEN key=orders partition=0 > open.bin # bytes for any tool that can send them\n" +
		"millrace nc frame PRODUCE handle=1 value=hi | xxd # the wire format in hex",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		connect := fs.Bool("hello", false, "start with the HELLO that opens a connection")
		return func(ctx context.Context, c *cli.Call) error {
			if c.Output != "" && c.Output != cli.OutputText {
				return cli.Usagef("nc frame: prints only bytes; -o does not apply")
			}
			w := bufio.NewWriter(c.Stdout)
			put := func(words []string) error {
				b, err := annotate.Build(words, c.Now())
				if err != nil {
					return cli.WithCode(cli.ExitUsage, fmt.Errorf("nc frame: %w", err))
				}
				_, err = w.Write(b)
				return err
			}
			var err error
			if *connect {
				err = put([]string{"HELLO"})
			}
			if err == nil && len(c.Args) > 0 && !slices.Equal(c.Args, []string{"-"}) {
				err = put(c.Args)
			} else if err == nil {
				err = eachLine(ctx, c.Input(ctx), put)
			}
			return errors.Join(err, w.Flush())
		}
	},
}

// eachLine splits each line into words, skipping empty lines and comments.
//
// Bounds: 1 MiB per line.
func eachLine(ctx context.Context, r io.Reader, take func(words []string) error) error {
	lines := bufio.NewScanner(r)
	lines.Buffer(nil, maxLine)
	for n := 1; lines.Scan() && ctx.Err() == nil; n++ {
		words, err := annotate.Words(string(bytes.TrimSpace(lines.Bytes())))
		if err == nil && len(words) > 0 {
			err = take(words)
		}
		if err != nil {
			return fmt.Errorf("line %d: %w", n, err)
		}
	}
	if errors.Is(lines.Err(), bufio.ErrTooLong) {
		return cli.Usagef("a line of more than %d bytes", maxLine)
	}
	return errors.Join(lines.Err(), ctx.Err())
}
