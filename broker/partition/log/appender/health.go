package appender

import (
	"errors"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// refusalMemory is how long a refused append is reported. A lack of space counts until a later append succeeds, since
// free space does not show an exhausted quota or inode table. Other disk errors count for the whole time.
const refusalMemory = 30 * time.Second

// DiskHealth remembers the failed appends of all partitions of a node. The zero value is ready, and is safe for
// concurrent use.
type DiskHealth struct {
	noSpace    atomic.Bool  // an append was refused for lack of space, and none has succeeded since
	refusedAt  atomic.Int64 // steady time at which the file system last reported a lack of space
	errorUntil atomic.Int64 // steady time until which another disk error is reported
	quietUntil atomic.Int64 // steady time until which no further disk error is logged
}

// Trouble tells the health report whether appends have recently been refused for lack of space (full), or have failed
// with another disk error (failing). Both are reported for refusalMemory, but a lack of space ends as soon as an append
// succeeds. now is a steady time.
func (d *DiskHealth) Trouble(now int64) (full, failing bool) {
	refused := d.refusedAt.Load()
	full = refused != 0 && d.noSpace.Load() && now-refused < int64(refusalMemory)
	return full, now < d.errorUntil.Load()
}

// reportFailure records a failed append for metrics and the health report, and returns the error with the partition's
// name. A bad disk fails every append, so the log is limited: one line when the disk becomes full, and one in each
// refusalMemory for other errors. Losing the leadership is not counted as a failure of the disk.
func (a *Appender) reportFailure(err error) error {
	if errors.Is(err, protocol.NotLeader) { // no fault of the storage
		a.log.NoteRefused()
		return a.log.At(err)
	}
	err = a.log.At(err)
	node, d := a.log.Node, a.disk
	node.Counts.AppendErrors.Add(1)
	now := node.Clock.Steady()
	if vfs.NoSpace(err) {
		d.refusedAt.Store(now)
	} else if errors.Is(err, storage.ErrRefused) {
		until := now + int64(refusalMemory)
		d.errorUntil.Store(until)
		// Log the error only if the quiet time since the last line is over, and only in one of several concurrent callers.
		if quiet := d.quietUntil.Load(); now >= quiet && d.quietUntil.CompareAndSwap(quiet, until) {
			node.Log.Error("append failed", "error", err)
		}
	}
	if errors.Is(err, storage.ErrNoSpace) && d.noSpace.CompareAndSwap(false, true) {
		partitions, bytes := node.Held()
		node.Log.Warn("append refused", "error", err, "retention_held_partitions", partitions, "retention_held_bytes", bytes)
	}
	return err
}

// reportSuccess logs when a full disk accepts appends again.
func (a *Appender) reportSuccess() {
	if a.disk.noSpace.Load() && a.disk.noSpace.CompareAndSwap(true, false) {
		a.log.Node.Log.Info("appends succeed again", "topic", a.log.Topic.Name(), "partition", a.log.Number)
	}
}
