package partition

import (
	"context"

	"github.com/millrace-mq/millrace/internal/broker/partition/producers"
	"github.com/millrace-mq/millrace/protocol"
)

// Receipt is the result of appending one run.
type Receipt = producers.Receipt

// Producers returns the partition's idempotent producers. The methods in this file are released API.
func Producers(p *Partition) *producers.Table { return &p.producers }

// InitProducer is producers.Table.Init.
func (p *Partition) InitProducer(ctx context.Context, m protocol.ProducerInit) (epoch uint16, err error) {
	return p.producers.Init(ctx, m)
}

// Producers is producers.Table.Len.
func (p *Partition) Producers() int { return p.producers.Len() }
