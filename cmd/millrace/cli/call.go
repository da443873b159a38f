package cli

import (
	"context"
	"flag"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/display"
)

// World is a command's process environment. Tests supply their own.
type World struct {
	Env            []string // as os.Environ returns
	Stdin          io.Reader
	Stdout, Stderr io.Writer
	Terminal       bool // stderr is a terminal, so progress may rewrite its line
	Now            func() time.Time

	// Dialer connects to the broker; nil means TCP.
	Dialer func(ctx context.Context, network, addr string) (net.Conn, error)

	// NotifyStop relays SIGINT and SIGTERM to a channel, as signal.Notify does; nil means that none arrives.
	NotifyStop func(chan<- os.Signal)
}

// Getenv returns a variable of the command's environment; the last one counts.
func (w *World) Getenv(name, otherwise string) string {
	for _, line := range slices.Backward(w.Env) {
		if value, ok := strings.CutPrefix(line, name+"="); ok && value != "" {
			return value
		}
	}
	return otherwise
}

// Call is one invocation of a command: its environment, arguments and output.
type Call struct {
	World
	Commands []Command // the whole table
	Args     []string  // the positional arguments

	// global flags; the first three apply only to commands that connect to a broker
	Addr     string        // of the broker, host:port
	Timeout  time.Duration // longest wait for a response of the broker; 0 = none
	login    login
	context  string     // --context or MILLRACE_CONTEXT, and later the context that was used
	settings []Setting  // resolved from flags, environment and context
	Output   OutputForm // empty = text
	Quiet    bool       // no notices, no progress
	progress progressMode

	adminSocket bool // Dialer connects to the admin socket of the node on this machine
}

const defaultTimeout = 10 * time.Second

// globals registers the flags that every command takes.
func (c *Call) globals(fs *flag.FlagSet) {
	fs.Var(&c.Output, "output", "output `FORM`: text, json or csv")
	Alias(fs, "o", "output")
	fs.BoolVar(&c.Quiet, "quiet", false, "no notices and no progress on stderr, except about lost or skipped messages")
	Alias(fs, "q", "quiet")
	fs.Var(&c.progress, "progress", "progress on stderr, `MODE`: auto, never or json")
}

// brokerFlags registers the flags of commands that connect to a broker.
func (c *Call) brokerFlags(fs *flag.FlagSet) {
	fs.StringVar(&c.Addr, "addr", c.Getenv("MILLRACE_ADDR", client.DefaultAddr), "`HOST:PORT` of the broker, or a comma-separated list of cluster nodes; the default port is 7654, and IPv6 is written [::1]:7654 (environment: MILLRACE_ADDR)")
	Alias(fs, "a", "addr")
	DurationVar(fs, &c.Timeout, "timeout", defaultTimeout, "wait at most `DURATION` for a response from the broker; 0 = no limit")
	fs.StringVar(&c.context, "context", "", "connect with the context `NAME`; see millrace context (environment: MILLRACE_CONTEXT)")
	c.login.flags(fs, &c.World)
}

// Deadline bounds ctx by --timeout.
func (c *Call) Deadline(ctx context.Context) (context.Context, context.CancelFunc) {
	if c.Timeout == 0 {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, c.Timeout)
}

// Forever replaces the timeout for --timeout 0.
const Forever = 100 * 365 * 24 * time.Hour

// Patience is --timeout for uses that do not accept 0.
func (c *Call) Patience() time.Duration {
	if c.Timeout == 0 {
		return Forever
	}
	return c.Timeout
}

// Notice prints a line on stderr, unless -q is set.
func (c *Call) Notice(format string, args ...any) {
	if !c.Quiet {
		c.Alert(format, args...)
	}
}

// Alert is Notice for what -q must not hide: messages that are lost or skipped, and results that are incomplete.
func (c *Call) Alert(format string, args ...any) {
	fmt.Fprintln(c.Stderr, display.Escape(fmt.Sprintf(format, args...)))
}
