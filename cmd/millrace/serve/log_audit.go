package serve

import (
	"context"
	"log/slog"

	"github.com/millrace-mq/millrace/internal/logqueue"
)

// auditHandler gives the records of audited changes to a handler of their own, at any log level. Other records
// therefore do not wait while one of them is flushed to the disk.
type auditHandler struct {
	normal, required slog.Handler
}

// Enabled implements slog.Handler.
func (h auditHandler) Enabled(ctx context.Context, level slog.Level) bool {
	return h.normal.Enabled(ctx, level) || logqueue.Required(ctx)
}

// Handle implements slog.Handler.
func (h auditHandler) Handle(ctx context.Context, r slog.Record) error {
	if logqueue.Required(ctx) {
		return h.required.Handle(ctx, r)
	}
	return h.normal.Handle(ctx, r)
}

// WithAttrs implements slog.Handler.
func (h auditHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return auditHandler{h.normal.WithAttrs(attrs), h.required.WithAttrs(attrs)}
}

// WithGroup implements slog.Handler.
func (h auditHandler) WithGroup(name string) slog.Handler {
	return auditHandler{h.normal.WithGroup(name), h.required.WithGroup(name)}
}
