package broker

import (
	"context"
	"fmt"

	"github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/broker/partition/log/logread"
	"github.com/millrace-mq/millrace/broker/partition/producers/producerstate"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

func (p *Partition) internals() partition.Internals { return p.Inspect().Internals() }

// table is the partition's producers as a checkpoint has them.
func (p *Partition) table() (hex string) {
	p.Inspect().Producers(func(d *producerstate.Table) { hex = fmt.Sprintf("%x", d.AppendSnapshot(nil)) })
	return hex
}

// knowsProducer reports whether a PRODUCER_INIT without a claim would find an epoch.
func (p *Partition) knowsProducer(id uint64) (known bool) {
	p.Inspect().Producers(func(d *producerstate.Table) {
		epoch, _, err := d.Begin(protocol.ProducerInit{ProducerID: id})
		known = err != nil || epoch > 1
	})
	return known
}

func (p *Partition) eachRecord(ctx context.Context, offset uint64, f func(*protocol.Record)) error {
	end := p.Log().Written().Offset
	if err := p.Log().Sync(ctx); err != nil {
		return err
	}
	return logread.ScanRecords(p.Log(), offset, end, func(uint64, error) bool { return false }, f)
}

func readRecord(r *storage.FrameReader, offset uint64) (protocol.Record, error) {
	f, err := r.Offset(offset)
	if err != nil {
		return protocol.Record{}, err
	}
	return logread.RecordAt(f, offset)
}

type waitingCommit chan error

func (w waitingCommit) Committed(_ int, err error) { w <- err }
