package cli

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

const hostileText = "=1+1\x1b[2J\x7f\u009b\u202e"

// printers are the ways in which a command prints users' text.
var printers = map[string]func(*Call) error{
	"rows": func(c *Call) error {
		r := c.Rows("key", "number")
		r.Add(hostileText, -1)
		return r.Flush()
	},
	"fields": func(c *Call) error { return c.Object(map[string]string{"key": hostileText}, nil) },
	"object": func(c *Call) error {
		return c.Object(map[string]string{"key": hostileText}, func(w io.Writer) { fmt.Fprintln(w, hostileText) })
	},
	"table": func(c *Call) error {
		table := NewTextTable()
		table.Add([]string{hostileText})
		_, err := fmt.Fprint(c.Stdout, table)
		return err
	},
	"notice": func(c *Call) error { c.Notice("%s", hostileText); return nil },
	"error":  func(*Call) error { return errors.New(hostileText) },
	"direct": func(c *Call) error { _, err := fmt.Fprintln(c.Stdout, hostileText); return err },
}

func printTo(w io.Writer, printer, form string) {
	command := Command{Name: "show", Offline: true, Setup: func(*flag.FlagSet) RunFunc {
		return func(_ context.Context, c *Call) error { return printers[printer](c) }
	}}
	Run(context.Background(), []Command{command}, []string{"show", "-o", form}, World{Stdout: w, Stderr: w, Now: time.Now})
}

func TestTerminalOutputIsEscaped(t *testing.T) {
	for printer := range printers {
		for _, form := range []string{"text", "csv", "json"} {
			master, err := os.OpenFile("/dev/ptmx", os.O_RDWR, 0)
			require.NoError(t, err)
			require.NoError(t, unix.IoctlSetPointerInt(int(master.Fd()), unix.TIOCSPTLCK, 0))
			n, err := unix.IoctlGetInt(int(master.Fd()), unix.TIOCGPTN)
			require.NoError(t, err)
			terminal, err := os.OpenFile(fmt.Sprint("/dev/pts/", n), os.O_RDWR|unix.O_NOCTTY, 0)
			require.NoError(t, err)
			printTo(terminal, printer, form)
			require.NoError(t, terminal.Close())
			shown, err := io.ReadAll(master)
			require.ErrorIs(t, err, unix.EIO, "the end of a pseudo terminal")
			require.NoError(t, master.Close())
			require.Contains(t, string(shown), `=1+1\u001b[2J\u007f\u009b\u202e`, "%s as %s", printer, form)
		}
	}
}

func TestPipedTextIsEscapedCSVIsGuardedAndJSONIsExact(t *testing.T) {
	piped := func(printer, form string) string {
		var out bytes.Buffer
		printTo(&out, printer, form)
		return out.String()
	}
	for printer := range printers {
		if printer != "direct" {
			require.Contains(t, piped(printer, "text"), `=1+1\u001b[2J\u007f\u009b\u202e`, printer)
		}
	}
	require.Equal(t, hostileText+"\n", piped("direct", "text"))
	require.Equal(t, "key,number\n'"+hostileText+",-1\n", piped("rows", "csv"))
	require.Equal(t, "key\n'"+hostileText+"\n", piped("object", "csv"))
	require.Equal(t, `{"key":"`+strings.ReplaceAll(hostileText, "\x1b", `\u001b`)+`","number":-1}`+"\n", piped("rows", "json"))
}
