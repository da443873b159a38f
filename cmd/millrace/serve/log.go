package serve

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/systemd"
	"github.com/millrace-mq/millrace/internal/logqueue"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// newLog creates the broker's logger on stderr, and the state through which operators change its level and read recent
// lines. Audit records take a separate path, on which they wait in the data directory if stderr is blocked. Under
// journald, each line gets a priority. During startup, records about partitions also go to notes for the banner, or
// only there if banner is set.
func newLog(c *cli.Call, cfg *config.Config, notes *recoveryNotes, banner bool) (*slog.Logger, *logState) {
	var level slog.Level
	if err := level.UnmarshalText([]byte(cfg.Log.Level)); err != nil {
		panic("millrace: log.level was not checked: " + err.Error())
	}
	state := &logState{Journal: NewJournal(io.Discard, level, time.Now)}
	text := cfg.Log.Format == "text" || cfg.Log.Format == "auto" && c.Terminal
	format := logqueue.Format(text, state.Journal)
	audit := c.Stderr
	if queue := logqueue.Of(c.Stderr); queue != nil {
		if systemd.ToJournal(c.Getenv, queue.File()) {
			queue.Wrap(systemd.Priorities)
		}
		queue.SetFormat(format)
		state.spool = newAuditSpool(queue, format)
		audit = state.spool
	}
	h := auditHandler{
		normal:   format(io.MultiWriter(state.Journal, c.Stderr)),
		required: format(io.MultiWriter(state.Journal, audit)),
	}
	return slog.New(&recoveryHandler{next: h, notes: notes, only: banner}), state
}

// logState is the log's level, its recent lines, and the audit records that wait for it.
type logState struct {
	*Journal
	spool *auditSpool // nil = standard error is not a file
}

// openSpool lets audit records wait in a data directory, which the caller has locked.
func (s *logState) openSpool(disk vfs.FS) error {
	if s.spool == nil {
		return nil
	}
	return s.spool.Open(disk)
}

func (s *logState) closeSpool() {
	if s.spool != nil {
		s.spool.Close()
	}
}

// reportTo adds the condition of the log to a broker's health.
func (s *logState) reportTo(b *broker.Broker) {
	if s.spool != nil {
		b.Runtime().LogHealth.Set(s.spool.Status)
	}
}

// recoveryNotes collects the startup messages about partitions that needed recovery.
type recoveryNotes struct {
	mu    sync.Mutex
	lines []string // guarded by mu, and so is over
	over  bool     // startup has finished
}

// mostNotes bounds the lines of a banner; the log has the others.
const mostNotes = 20

// add keeps a line for the banner. It returns false if startup is over or the banner is full.
func (n *recoveryNotes) add(line string) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.over || len(n.lines) == mostNotes {
		return false
	}
	n.lines = append(n.lines, line)
	return true
}

// end closes the notes and returns their lines.
func (n *recoveryNotes) end() []string {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.over = true
	return n.lines
}

// recoveryHandler passes log records on. During startup it also collects those about topics as notes for the banner.
type recoveryHandler struct {
	next  slog.Handler
	notes *recoveryNotes
	only  bool        // a record that became a note is not logged too
	attrs []slog.Attr // of the logger, for the notes
}

// Enabled delegates to the wrapped handler.
func (h *recoveryHandler) Enabled(ctx context.Context, level slog.Level) bool {
	return h.next.Enabled(ctx, level)
}

// Handle implements slog.Handler. During startup it keeps a record about a topic as a note for the banner. If the
// banner will show that note (h.only), the record is not logged as well.
func (h *recoveryHandler) Handle(ctx context.Context, r slog.Record) error {
	if line := noteOf(h.attrs, r); line != "" && h.notes.add(line) && h.only {
		return nil
	}
	return h.next.Handle(ctx, r)
}

// WithAttrs returns the handler of a logger with more attributes.
func (h *recoveryHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return &recoveryHandler{h.next.WithAttrs(attrs), h.notes, h.only, append(h.attrs[:len(h.attrs):len(h.attrs)], attrs...)}
}

// WithGroup returns the handler of a logger with a group.
func (h *recoveryHandler) WithGroup(name string) slog.Handler {
	return &recoveryHandler{h.next.WithGroup(name), h.notes, h.only, h.attrs}
}

// noteOf formats a log record about a topic as a line for the banner, "orders/3: message key=value". attrs are the
// logger's own attributes. The attribute "found", in which recovery says what it found in a log, replaces the message.
// It returns "" for a record without a topic.
func noteOf(attrs []slog.Attr, r slog.Record) string {
	place, partition, message, rest := "", "", r.Message, ""
	take := func(a slog.Attr) bool {
		switch a.Key {
		case "topic":
			place = a.Value.String()
		case "partition":
			partition = "/" + a.Value.String()
		case "found":
			message = a.Value.String()
		default:
			rest += fmt.Sprintf(" %s=%s", a.Key, a.Value)
		}
		return true
	}
	for _, a := range attrs {
		take(a)
	}
	r.Attrs(take)
	if place == "" {
		return ""
	}
	return cli.Printable(place + partition + ": " + strings.TrimSpace(message+rest))
}
