package kafka

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkabatch"
)

// This file sends the batches of producers unchanged.

const (
	// Smaller batches are converted. That costs little, and Kafka's header would take much of their space.
	minUnchanged           = 4 << 10 // bytes
	minUnchangedCompressed = 512

	// refusalPause is how long a writer converts its batches after the broker has refused an unchanged one. The next would
	// probably be refused too, and each refusal interrupts the producer's pipeline.
	refusalPause = time.Minute
)

// form says in which form a batch goes to the broker.
type form uint8

const (
	converted     form = iota // its run is in batch.buffer
	unchanged                 // its run refers to the request's bytes
	convertedLate             // the broker has refused it unchanged; each further attempt converts it
)

var formNames = [...]string{converted: "converted", unchanged: "unchanged", convertedLate: "converted_late"}

// sendsUnchanged reports whether to send a batch to the broker as the producer encoded it, which saves converting it.
// The topic must accept that form, the batch must be large enough, and its compression must be one that the topic's
// settings allow.
func (w *partitionWriter) sendsUnchanged(raw kafkabatch.Batch) bool {
	needsRecords := w.configs.bounds.limited // only the gateway checks timestamps
	if w.partition.Items&protocol.OpenedKeepsKafka == 0 || needsRecords || raw.CheckHeader() != nil {
		return false
	}
	// The broker has recently refused an unchanged batch of this writer, and would probably refuse this one too.
	if time.Now().UnixNano() < w.convertsUntil.Load() {
		return false
	}
	sent := raw.Codec()
	if sent == codecNone {
		// Without a codec, an unchanged batch saves its writer less than it costs the queues that read it.
		hasQueues := w.partition.Items&protocol.OpenedHasQueues != 0
		return !hasQueues && len(raw) >= minUnchanged && w.layoutFor(sent) == protocol.LayoutPlain
	}
	topicWantsLZ4 := w.layoutFor(codecNone) == protocol.LayoutLZ4
	return len(raw) >= minUnchangedCompressed && w.layoutFor(sent) == protocol.LayoutLZ4 && (sent == codecLZ4 || !topicWantsLZ4)
}

// prelude returns the producer ID, epoch and first sequence number for the frame that carries the batch, with which the
// broker detects duplicates and gaps. It is empty for a batch that has no sequence number.
func (b *batch) prelude() protocol.Prelude {
	if b.numbering == unnumbered {
		return protocol.Prelude{}
	}
	return protocol.Prelude{Flags: protocol.FlagProducer, ProducerID: b.from.id, ProducerEpoch: b.from.epoch, FirstSequence: b.first}
}

// enclose wraps a Kafka batch in a frame without converting or copying it. The request to the broker is then made of
// three parts: the frame's head, the batch in the client's own buffer, and the frame's tail. A node in this process
// computes the frame's checksum itself.
func (b *batch) enclose() {
	head := make([]byte, protocol.HeaderSize, frameOverhead)
	var tail [protocol.TailSize]byte
	if b.Partition.InProcess() {
		head = protocol.AppendKafkaHead(head, b.prelude(), b.records, b.count)
	} else {
		head, tail = protocol.EncloseKafka(head, b.prelude(), b.records, b.count)
	}
	b.Bytes, b.More = head, [][]byte{b.records, tail[:]}
}

// refusedForm reports whether an error may be due to the unchanged form of a batch. Only the broker reads its records, so
// the batch may expand too far, or use a rare variant of its codec. The topic's settings may also have changed. If the
// batch is invalid, the conversion says why.
func refusedForm(e *protocol.Error) bool {
	return e.Code == protocol.BadFrame || e.Code == protocol.TooLarge || e.Code == protocol.Unsupported
}

// sendLate converts a batch that the broker has refused, and sends it.
//
// A request that is being finished must not wait for memory. So it overdraws the budget, but only until the run is
// written, and the whole gateway does that for one batch at a time.
func (p *produceCall) sendLate(ctx context.Context, b *batch) error {
	turn := p.x.conn.server.overdrawing
	select {
	case turn <- struct{}{}:
		defer func() { <-turn }()
	case <-ctx.Done():
		return ctx.Err()
	}
	p.x.overdraws = true
	defer func() { p.x.overdraws = false }()
	var in kmsg.RecordBatch
	if err := in.ReadFrom(b.records); err != nil {
		return err
	}
	run, err := p.x.toRun(ctx, &in, b.prelude(), b.conversion)
	if err != nil {
		return err
	}
	defer p.x.giveBack(run)
	if b.Bytes != nil { // its first conversion; later, handleResult may have removed the flag
		b.Flags |= b.conversion.sizeFlags(b.codec, len(b.records), run.bytes)
	}
	b.Bytes, b.More = run.bytes, nil
	send(ctx, []*batch{b})
	b.Bytes = nil
	return nil
}
