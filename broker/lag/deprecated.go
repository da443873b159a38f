// Package lag measures how far an offset is from the end of a log.
//
// Applications do not need this package. They use [github.com/millrace-mq/millrace/client].
//
// Deprecated: it is part of the broker's implementation. These names remain for compatibility.
package lag

import (
	"github.com/millrace-mq/millrace/internal/broker/partition/commits"
	"github.com/millrace-mq/millrace/storage"
)

// Lag is the distance in records and in time.
type Lag = commits.Lag

// Of measures the lag of a committed offset at now, in ns since 1970.
func Of(log *storage.Log, committed uint64, now int64) Lag {
	return commits.LagOf(log, committed, now)
}
