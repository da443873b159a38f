package producers

import (
	"cmp"

	"github.com/millrace-mq/millrace/broker/partition/log/appender"
	"github.com/millrace-mq/millrace/broker/partition/log/logread"
	"github.com/millrace-mq/millrace/broker/partition/producers/producerstate"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// closedProducers is how many producers that have closed are forgotten together.
const closedProducers = 64

// Close frees the entry of a producer that promises that none of its batches can still arrive. The removal needs a
// record in the log, or a new leader would replay into a full table and evict producers that are active. Closed
// producers are collected and removed together, so that most partitions never write such a record.
func (t *Table) Close(id uint64) error {
	if err := t.log.Unavailable(); err != nil {
		return err
	}
	appended, err := t.noteClosed(id)
	if err != nil {
		return t.log.At(err)
	}
	if appended {
		t.log.WakeTail(false) // wakes the readers, without serving one on this goroutine
	}
	return nil
}

// noteClosed adds a producer to the closed ones. Once there are closedProducers of them, it appends their records and
// removes them all from the table.
func (t *Table) noteClosed(id uint64) (appended bool, err error) {
	d := t.Lock()
	defer d.Unlock()
	records, ok := producerstate.AppendClosed(d.closed.Bytes, &d.Sequences, id)
	if !ok {
		return false, nil
	}
	d.closed = protocol.Run{Bytes: records, Frames: d.closed.Frames + 1}
	if int(d.closed.Frames) < cmp.Or(t.log.Node.ClosedProducers, closedProducers) {
		return false, nil
	}
	run := d.closed
	d.closed = protocol.Run{} // after a failure they stay until they are evicted, like producers that never close
	if _, err := t.appender.Append(appender.Request, true, storage.Entry{Run: run}); err != nil {
		return false, err
	}
	t.log.Node.Counts.ProducersClosed.Add(uint64(run.Frames))
	return true, logread.EachFrame(run.Bytes, d.replay)
}
