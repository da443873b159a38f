package backupstore

import (
	"context"
	"net/http"
)

type monitorKey struct{}

// WithMonitor makes a continuous backup pass its metrics to monitor, for the simulation, which has no sockets.
func WithMonitor(ctx context.Context, monitor func(metrics http.Handler)) context.Context {
	return context.WithValue(ctx, monitorKey{}, monitor)
}

// Monitor hands a continuous backup's metrics to the function that WithMonitor has put into ctx. Only the simulation
// sets one; otherwise Monitor does nothing.
func Monitor(ctx context.Context, metrics http.Handler) {
	if monitor, ok := ctx.Value(monitorKey{}).(func(http.Handler)); ok {
		monitor(metrics)
	}
}
