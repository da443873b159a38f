package broker

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/diagnosis/health"
	"github.com/millrace-mq/millrace/broker/memory/clientmem"
	"github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// unservedTopics are the topics that have a directory but cannot be served, each with the reason. They are added under
// the broker's admin lock. They are read and removed without it, because that lock is held across disk writes.
type unservedTopics struct{ reasons sync.Map }

func (u *unservedTopics) set(name string, reason error) { u.reasons.Store(name, reason) }

// reason returns nil for a name that has no such directory.
func (u *unservedTopics) reason(name string) error {
	v, _ := u.reasons.Load(name)
	err, _ := v.(error)
	return err
}

// Health reports what is wrong with the broker now. Every status surface is derived from it. It never waits
// for the disk.
func (b *Broker) Health() health.Report { return b.health(b.store.Stats()) }

// InMemory returns the size of a broker that runs on vfs.Volatile, where nothing survives a restart, and otherwise 0.
func (b *Broker) InMemory() int64 { return vfs.VolatileSize(b.options.FS) }

// health builds the report from the store's statistics, the disk, the memory budgets, and the findings of every
// partition.
func (b *Broker) health(s storage.StoreStats) health.Report {
	full, failing := b.rt.Disk.Trouble(b.rt.Clock.Steady())
	r := health.Report{FreeBytes: s.FreeBytes, Flush: time.Duration(s.SyncRunning), ClockAhead: s.ClockAhead, DiskFull: s.Full || full, DiskError: failing, InMemory: b.InMemory() > 0}
	r.Disk = b.disk.Status()
	r.Log = b.rt.LogHealth.Status()
	r.MemoryFull = b.rt.Memory.RefusedWithin(clientmem.RefusalReported)
	r.Memory = b.clients.Problems()
	b.damaged.reasons.Range(func(name, reason any) bool {
		r.Findings = append(r.Findings, partition.Finding(health.Unserved, name.(string), 0, reason.(error)))
		return true
	})
	for _, t := range b.topics.inOrder() {
		for _, p := range t.Partitions() {
			r.Findings = p.appendUnreadable(p.AppendFindings(r.Findings))
		}
	}
	for i, f := range r.Findings {
		// In a cluster, such a replica can be rebuilt from the others.
		if b.catalog.replicated() && (f.Kind == health.Damaged || f.Kind == health.ReadOnly || f.Kind == health.Unavailable) {
			r.Findings[i].Advice = cmp.Or(f.Advice, health.RebuildAdvice)
		}
	}
	// Maintenance failures that the full disk causes are not reported a second time.
	b.rt.Maintenance.AddTo(&r, func(cause error) bool {
		return r.DiskFull && (errors.Is(cause, storage.ErrNoSpace) || errors.Is(cause, syscall.ENOSPC))
	})
	slices.SortStableFunc(r.Findings, func(x, y health.Finding) int { return cmp.Compare(x.Topic, y.Topic) })
	return r
}

func (m *clusterNode) Maintenance() *health.Maintenance { return m.rt.Maintenance }

// checkDirectory takes the partition out of service if its directory was removed while the broker runs. Its open
// files would still accept appends, and the next start would find none of them.
func (p *Partition) checkDirectory() {
	b := p.topic.broker
	if _, err := b.store.FS().Stat(p.dir); !errors.Is(err, fs.ErrNotExist) || p.PartLog().Unavailable() != nil {
		return
	}
	err := fmt.Errorf("%w: directory %s was removed while the broker was running", code.ErrUnavailable, p.dir)
	if !b.catalog.replicated() {
		err = fmt.Errorf("%w; %s", err, health.RepairAdvice)
	}
	p.Retire(err)
	b.log.Error("partition is not served", "topic", p.topic.name, "partition", p.number, "error", err)
}
