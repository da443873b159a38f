package manage

import (
	"context"
	"time"

	"github.com/millrace-mq/millrace/internal/concurrent"
)

// The answers only add to a command's result, so they get a limited time.
const (
	askTimeout = 10 * time.Second // for all partitions
	maxAsking  = 16               // partitions at a time
)

// askEach calls ask for each of n partitions, several at a time, within askTimeout for all of them.
func askEach(ctx context.Context, n int, ask func(ctx context.Context, i int)) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	concurrent.Range(n, maxAsking, func(i int) { ask(ctx, i) })
}
