package serve

import (
	"context"
	"os"
	"sync"

	"github.com/millrace-mq/millrace/cmd/millrace/systemd"
	"github.com/millrace-mq/millrace/internal/concurrent"
)

// This file sends systemd's watchdog notifications for the gateway and the backup. They show only that the Go
// runtime is running, because a restart does not help while a broker or a store is down.

// pingsPerTimeout allows for notifications that are late or lost.
const pingsPerTimeout = 4

// StartWatchdog sends notifications until stop is called, if the environment asks for them. Failures go to warn.
func StartWatchdog(getenv func(name, otherwise string) string, warn func(error)) (stop func()) {
	if getenv("WATCHDOG_USEC", "") == "" {
		return func() {}
	}
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { runWatchdog(ctx, getenv, warn) })
	return func() {
		cancel()
		running.Wait()
	}
}

// runWatchdog sends the notifications until ctx ends.
func runWatchdog(ctx context.Context, getenv func(name, otherwise string) string, warn func(error)) {
	manager, err := systemd.Dial(getenv, os.Getpid())
	if err != nil {
		warn(err)
		return
	}
	interval := manager.Watchdog() / pingsPerTimeout
	for interval > 0 && concurrent.Sleep(ctx, interval) == nil {
		if err := manager.Alive(); err != nil {
			warn(err)
		}
	}
	if err := manager.Close(); err != nil {
		warn(err)
	}
}
