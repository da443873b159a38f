package broker

import (
	"cmp"
	"fmt"
	"path"

	"github.com/millrace-mq/millrace/broker/diagnosis/health"
	"github.com/millrace-mq/millrace/storage/diskwatch"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// observeDisk wraps o.FS in a watcher of hung and failing disk calls, and returns the watcher. In-memory storage is
// not wrapped. It can be called more than once.
func (o *Options) observeDisk() *diskwatch.Disk {
	disk := diskwatch.New(o.FS)
	if vfs.VolatileSize(o.FS) == 0 {
		o.FS = disk
	}
	return disk
}

// Disk observes the calls to the data directory.
func (b *Broker) Disk() *diskwatch.Disk { return b.disk }

func (m *clusterNode) StorageFailed(err error) { m.storageFailed(err) }

// appendUnreadable adds a health finding to list if the disk has failed to read one of the partition's segments, in its
// log or its archive. A cluster node can rebuild a log from the other replicas, so Broker.health adds that advice. In
// the other cases the advice concerns the disk.
func (p *Partition) appendUnreadable(list []health.Finding) []health.Finding {
	b := p.topic.broker
	// No read of the disk has ever failed.
	if b.disk.UnreadableVersion() == 0 {
		return list
	}
	inLog, inArchive := b.disk.Unreadable(p.dir), b.disk.Unreadable(path.Join(p.dir, "archive"))
	// A partition that already counts as damaged is not reported a second time.
	if inLog == nil && inArchive == nil || p.PartLog().Damaged() > 0 {
		return list
	}
	f := health.Finding{Kind: health.Damaged, Topic: p.topic.name, Partition: p.number, Reason: fmt.Errorf("a segment cannot be read: %w", cmp.Or(inLog, inArchive))}
	if inLog == nil || !b.catalog.replicated() {
		f.Advice = health.DiskAdvice
	}
	return append(list, f)
}
