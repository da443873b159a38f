package partition

import (
	"github.com/millrace-mq/millrace/internal/broker/partition/reading"
	"github.com/millrace-mq/millrace/internal/broker/partition/tracker"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// Reader returns the reader of the partition's messages. The methods in this file are released API.
func Reader(p *Partition) *reading.Reader { return &p.reader }

// Tracker returns the partition's open and aborted transactions.
func Tracker(p *Partition) *tracker.Tracker { return &p.tracker }

// FollowerMayServe reports whether a replica, which knows nothing of transactions, may serve a subscription from an
// offset on. It may then continue until its log has a TXN_BEGIN record after index.
func FollowerMayServe(p *Partition, from uint64) (index uint64, ok bool) {
	st := p.lockState() // so that the tracker has every marker up to index
	defer st.Unlock()
	return p.log.Written().Index, p.tracker.QuietFrom(from)
}

// Stretch is reading.Reader.Stretch.
func (p *Partition) Stretch(history bool) reading.Stretch { return p.reader.Stretch(history) }

// Next is reading.Reader.Next.
func (p *Partition) Next(c *storage.Cursor, stop uint64, size int64) (storage.Section, error) {
	return p.reader.Next(c, stop, size)
}

// Resolve turns a position into an offset.
func (p *Partition) Resolve(pos protocol.Position) (uint64, error) {
	return p.Stretch(false).Resolve(pos)
}

// ResolveStop is Resolve, but accepts offsets outside the log.
func (p *Partition) ResolveStop(pos protocol.Position) (uint64, error) {
	return p.Stretch(false).ResolveStop(pos)
}

// Seek returns a cursor whose first section holds offset.
func (p *Partition) Seek(offset uint64) (storage.Cursor, error) { return p.Stretch(false).Seek(offset) }

// Verify checks the frame that holds offset, so that the log knows of damage there.
func (p *Partition) Verify(offset uint64) {
	_ = p.reader.Verify(offset) // whatever is wrong, Seek or Next reports it
}

// Stable is tracker.Tracker.Stable.
func (p *Partition) Stable() storage.End { return p.tracker.Stable() }
