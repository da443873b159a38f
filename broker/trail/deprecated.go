// Package trail searches a log for what happened to its messages.
//
// Applications do not need this package. They use [github.com/millrace-mq/millrace/client].
//
// Deprecated: it is part of the broker's implementation. These names remain for compatibility.
package trail

import (
	"context"

	"github.com/millrace-mq/millrace/internal/broker/partition/logread"
	"github.com/millrace-mq/millrace/internal/broker/partition/traces"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// Source is a log to trace messages in.
type Source = traces.TraceSource

// Records flushes the log and calls f for every readable record from offset on.
func Records(ctx context.Context, log *storage.Log, offset uint64, f func(*protocol.Record)) error {
	return logread.ScanRecords(ctx, log, offset, f)
}

// Stretch returns where the range of present, or of missing, records at offset ends in a sparse frame.
func Stretch(f protocol.Frame, offset uint64) (end uint64, live bool) {
	return logread.SparseRange(f, offset)
}
