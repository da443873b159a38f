package partition

import (
	"context"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/broker/wait"
	"github.com/millrace-mq/millrace/internal/broker/partition/served"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// broker.Topic.Cron returns a *Partition, so the exported methods of Partition are released API. This file has those
// that a part implements. New code calls the part.

// Served returns the partition's log with its commit state.
func Served(p *Partition) *served.Log { return &p.served }

// LogOptions is served.Log.LogOptions.
func (p *Partition) LogOptions(s *catalog.Settings) storage.LogOptions { return p.served.LogOptions(s) }

// Unavailable is served.Log.Unavailable.
func (p *Partition) Unavailable() error { return p.served.Unavailable() }

// Gone is served.Log.Gone.
func (p *Partition) Gone() error { return p.served.Gone() }

// Trouble is served.Log.Trouble.
func (p *Partition) Trouble() error { return p.served.Trouble() }

// Unwritable is served.Log.Unwritable.
func (p *Partition) Unwritable() error { return p.served.Unwritable() }

// Start is served.Log.Start.
func (p *Partition) Start() uint64 { return p.served.Start() }

// Visible is served.Log.Visible.
func (p *Partition) Visible() storage.End { return p.served.Visible() }

// Epoch is served.Log.Epoch.
func (p *Partition) Epoch() uint32 { return p.served.Epoch() }

// Info is served.Log.Info.
func (p *Partition) Info() protocol.PartitionInfo { return p.served.Info() }

// Failed is served.Log.Failed.
func (p *Partition) Failed(err error) bool { return p.served.Failed(err) }

// WakeTail is served.Log.WakeTail.
func (p *Partition) WakeTail(serve bool) { p.served.WakeTail(serve) }

// DurableIndex is served.Log.DurableIndex.
func (p *Partition) DurableIndex() (uint64, error) { return p.served.DurableIndex() }

// AwaitDurable is served.Log.AwaitDurable.
func (p *Partition) AwaitDurable(w *wait.Waiter, index uint64) (parked bool, err error) {
	return p.served.AwaitDurable(w, index)
}

// LeaveVisible is served.Log.LeaveVisible.
func (p *Partition) LeaveVisible(w *wait.Waiter) bool { return p.served.LeaveVisible(w) }

// LeaveDurable is served.Log.LeaveDurable.
func (p *Partition) LeaveDurable(w *wait.Waiter) bool { return p.served.LeaveDurable(w) }

// Waiters is served.Log.Waiters.
func (p *Partition) Waiters() int { return p.served.Waiters() }

// WaitDurable is served.Log.WaitDurable.
func (p *Partition) WaitDurable(ctx context.Context, index uint64) error {
	return p.served.WaitDurable(ctx, index)
}

// Barrier is served.Log.Barrier.
func (p *Partition) Barrier(ctx context.Context) error { return p.served.Barrier(ctx) }

// Replicated is served.Log.Replicated.
func (p *Partition) Replicated() bool { return p.served.Replicated() }

// Damaged is served.Log.Damaged.
func (p *Partition) Damaged() int { return p.served.Damaged() }
