package partition

import (
	"cmp"

	"github.com/millrace-mq/millrace/broker/dedupe"
	"github.com/millrace-mq/millrace/internal/broker/meta"
	"github.com/millrace-mq/millrace/internal/broker/partition/appender"
	"github.com/millrace-mq/millrace/internal/broker/partition/logread"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// closedProducers is how many producers that have closed are forgotten together.
const closedProducers = 64

// CloseProducer makes room for another producer, in place of one that promises that none of its batches can still
// arrive. The table changes only by records of the log, or a new leader would replay into a full table and evict
// producers that are active. Closed producers are collected first, so that most partitions never write such a record.
func CloseProducer(p *Partition, id uint64) error {
	if err := p.Unavailable(); err != nil || !p.served.Allows(meta.LevelClosedProducers) {
		return err
	}
	appended, err := p.noteClosed(id)
	if err != nil {
		return p.served.At(err)
	}
	if appended {
		p.WakeTail(false)
	}
	return nil
}

// noteClosed adds a producer to the closed ones, and forgets them all if they are enough.
func (p *Partition) noteClosed(id uint64) (appended bool, err error) {
	d := &p.producers
	d.mu.Lock()
	defer d.mu.Unlock()
	records, ok := dedupe.AppendClosed(d.closed.Bytes, &d.table, id)
	if !ok {
		return false, nil
	}
	d.closed = protocol.Run{Bytes: records, Frames: d.closed.Frames + 1}
	if int(d.closed.Frames) < cmp.Or(p.rt.ClosedProducers, closedProducers) {
		return false, nil
	}
	run := d.closed
	d.closed = protocol.Run{} // after a failure they stay until they are evicted, like producers that never close
	if _, err := p.appender.Append(appender.Request, true, storage.Entry{Run: run}); err != nil {
		return false, err
	}
	p.rt.Counts.ProducersClosed.Add(uint64(run.Frames))
	return true, logread.EachFrame(run.Bytes, d.replay)
}
