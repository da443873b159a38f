package replica

import (
	"context"
	"sync"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/storage"
)

// Image holds the files of a log that this node leads, for a backup. It remembers the leader's Writer, so that Confirm
// can tell whether the leadership lasted.
type Image struct {
	*storage.Image
	writer *writer
	group  *Group
}

// Image opens the files of the log for a backup, and fails if that takes more than limit files. This node must be
// serving the partition as its leader. The image remembers that leadership, so that Confirm can tell whether it has
// lasted.
//
// Errors: protocol.NotLeader; those of storage.Replica.Image and of ctx.
func (g *Group) Image(ctx context.Context, limit int) (*Image, error) {
	writers := make(chan *writer, 1)
	err := g.call(ctx, func(result chan<- error) {
		if g.lead == nil || !g.lead.serving {
			result <- clusterapi.ErrNotLeader
			return
		}
		writers <- g.lead.writer
		result <- nil
	})
	if err != nil {
		return nil, err
	}
	image, err := g.replica.Image(limit)
	if err != nil {
		return nil, err
	}
	return &Image{image, <-writers, g}, nil
}

// Confirm waits until the frames up to the end that Cut has recorded are committed. It fails if this node has not led
// the group without interruption since Image, because another leader may have replaced those frames.
func (m *Image) Confirm(ctx context.Context) error { return m.writer.Barrier(ctx) }

// MarkDamaged records damage in the image's files, and reports whether it did. It does nothing once this node has
// stopped leading, because the log may have been truncated since.
func (m *Image) MarkDamaged(ctx context.Context, damage error) bool {
	return m.group.call(ctx, func(result chan<- error) {
		if m.group.lead == nil || m.group.lead.writer != m.writer {
			result <- clusterapi.ErrNotLeader
			return
		}
		m.group.recordDamage(damage)
		result <- nil
	}) == nil
}

// Pause makes all appends of the Writers on this node wait until resume is called, so that a backup can end all logs at
// one moment. Appends in progress complete. It returns nil during another pause. resume reports whether this was its
// first call.
func (n *Node) Pause() (resume func() bool) {
	gate := make(chan struct{})
	if !n.paused.CompareAndSwap(nil, &gate) {
		return nil
	}
	var once sync.Once
	return func() (first bool) {
		once.Do(func() {
			first = true
			n.paused.Store(nil)
			close(gate)
		})
		return first
	}
}

// awaitResume blocks an append while a backup has paused all appends with Pause.
func (n *Node) awaitResume() {
	for gate := n.paused.Load(); gate != nil; gate = n.paused.Load() {
		<-*gate
	}
}
