package workload

import (
	"context"
	"errors"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

// startWatcher starts a reader that follows the end of the log, where a failover changes it.
func (w *cleanup) startWatcher(ctx context.Context) error {
	p, err := w.Connect(ctx, "watcher")
	if err != nil {
		return err
	}
	p.mayStall()
	var options []client.ReadOption
	if w.On("cleanup.watcher.from_follower", 30) {
		options = append(options, client.FromFollower())
	}
	if w.history.Archive && w.On("cleanup.watcher.archive", 50) {
		options = append(options, client.IncludeDeleted())
	}
	w.Go(func(ctx context.Context) {
		for w.Loaded() && Sleep(ctx, w.paced(300*time.Millisecond)) {
			w.watch(p, options)
		}
	})
	return nil
}

// watch follows the topic until the load stops, or retention overtakes it.
func (w *cleanup) watch(p *Process, options []client.ReadOption) {
	for r, err := range p.Read(w.loaded, w.topic, options...) {
		if err != nil {
			overtaken := errors.Is(err, protocol.OffsetOutOfRange)
			w.Require(!w.Loaded() || overtaken || w.mayBeDamage(err), "read/error", "%s gave up: %v", p.Name, err)
			return
		}
		e := w.entryOf(r)
		w.Require(e.Intact, "log/intact", "%s got a wrong message at %v", p.Name, e.Address)
	}
}
