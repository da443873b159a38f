package workload

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/sim/model"
)

// largestBatch is the most messages that a producer puts in one batch.
const largestBatch = 6

// streamProducer is one life of a producer. One goroutine at a time publishes with it.
type streamProducer struct {
	*client.Producer
	history *model.Producer
	process *Process
}

// producerKind is a way to publish.
type producerKind struct {
	name    string
	percent int // of the seeds
	pause   time.Duration
	traits  model.Producer
	option  client.ProducerOption // nil = none
	step    func(context.Context, *rand.Rand, *streamProducer)
}

func (w *streams) startProducers(ctx context.Context) error {
	const often, rarely = 150 * time.Millisecond, 500 * time.Millisecond
	idempotent := model.Producer{Idempotent: true, Retries: true}
	kinds := []producerKind{
		{"idempotent", 85, often, idempotent, nil, w.sendSome},
		{"unnumbered", 25, rarely, model.Producer{Retries: true}, client.Unnumbered(), w.sendSome},
		{"no_retry", 20, rarely, model.Producer{}, client.NoRetry(), w.sendSome},
		{"batches", 30, rarely, idempotent, nil, w.sendBatch},
		{"ids", 40, often, idempotent, nil, w.sendWithID},
		{"atomic", 40, rarely, idempotent, nil, w.sendAtomic},
		{"short_lived", 40, rarely, idempotent, nil, w.sendAndClose},
		{"bulk", 10, 3 * time.Second, idempotent, usualRunBytes[client.ProducerOption](bulkRunBytes), w.sendBulk},
	}
	for _, kind := range kinds {
		if !w.On("streams."+kind.name, kind.percent) {
			continue
		}
		p, err := w.newProducer(ctx, kind, kind.name)
		if err != nil {
			return err
		}
		w.Repeat("streams "+kind.name, kind.pause, func(ctx context.Context, rng *rand.Rand) {
			if !w.isFull() {
				kind.step(ctx, rng, p)
			}
		})
		if w.Fault("streams."+kind.name+".network", 20) {
			w.Repeat(kind.name+" network", 3*time.Second, p.process.troubleNetwork)
		}
	}
	if w.On("streams.named", 35) {
		w.startNamedProducers()
	}
	return nil
}

func (w *streams) newProducer(ctx context.Context, kind producerKind, label string) (*streamProducer, error) {
	process, err := w.Connect(ctx, label)
	if err != nil {
		return nil, err
	}
	p, err := w.newProducerIn(process, kind, label)
	if err == nil {
		w.locked(func() { w.producers = append(w.producers, p) })
	}
	return p, err
}

func (w *streams) newProducerIn(process *Process, kind producerKind, label string) (_ *streamProducer, err error) {
	prefix := "streams." + kind.name
	h := &kind.traits
	h.Label, h.Warnings = label, map[uint32][]time.Duration{}
	options := []client.ProducerOption{
		client.BatchRecords(largestBatch),
		client.DeliveryTimeout(Pick(w.Choices, prefix+".delivery_timeout", 35, 30*time.Second, 1500*time.Millisecond)),
		client.Linger(Pick(w.Choices, prefix+".linger", 20, 0, 30*time.Millisecond)),
		client.OnLostSuffix(func(_ string, partition uint32, err error) {
			w.Note(label, "is warned: %v", err)
			w.Reach("producer warned of a loss")
			w.locked(func() { h.Warnings[partition] = append(h.Warnings[partition], w.Now()) })
		}),
	}
	level := Pick(w.Choices, prefix+".level", 25, protocol.LevelWritten, protocol.LevelDurable, protocol.LevelQuorum)
	if kind.name == "no_retry" && w.history.Durability == model.LevelNone {
		level = protocol.LevelNone
	}
	h.Level = max(model.Level(level), w.history.Durability)
	options = append(options, client.Durable(level))
	if kind.option != nil {
		options = append(options, kind.option)
	}
	if w.history.MaxBacklog > 0 && w.On(prefix+".fail_on_backlog", 40) {
		options = append(options, client.FailOnBacklog())
	}
	p := &streamProducer{history: h, process: process}
	if p.Producer, err = process.NewProducer(options...); err != nil {
		return nil, err
	}
	w.locked(func() { w.history.Producers = append(w.history.Producers, h) })
	return p, nil
}

// startNamedProducers starts one producer after another under the same name. The one before goes on publishing.
func (w *streams) startNamedProducers() {
	kind := producerKind{name: "named", traits: model.Producer{Idempotent: true, Retries: true, Named: true}, option: client.ProducerName("leader")}
	claims := w.On("streams.named.claims", 50)
	troubled := w.Fault("streams.named.network", 30)
	var lives []*streamProducer
	w.Repeat("streams named", 200*time.Millisecond, func(ctx context.Context, rng *rand.Rand) {
		if w.isFull() {
			return
		}
		if len(lives) > 0 && rng.IntN(12) > 0 {
			w.sendSome(ctx, rng, OneOf(rng, lives[max(0, len(lives)-2):]...))
			return
		}
		if len(lives) > 0 && troubled {
			old, delay := lives[len(lives)-1], Between(rng, 0, 2*time.Second)
			w.Go(func(ctx context.Context) { old.process.Delay(ctx, delay, false) })
		}
		p, err := w.newProducer(ctx, kind, fmt.Sprint("named-", len(lives)))
		if err != nil {
			return
		}
		lives = append(lives, p)
		if claims {
			p.history.Claim, err = w.Call(func() error {
				_, err := p.Claim(ctx, w.topic)
				return err
			})
			w.Note(p.history.Label, "claims the name, error %v", err)
		}
	})
}

// newMessage returns a message with or without a key. A few are close to the size limit, on either side.
func (w *streams) newMessage(rng *rand.Rand, p *streamProducer) client.Message {
	const margin = 64 // for the key, the headers and their encoding
	size := rng.IntN(OneOf(rng, 20, 20, 1500))
	// At the level none, nobody would hear of a refusal.
	if limit := w.history.MaxMessageBytes; limit < 1<<20 && p.history.Level != model.LevelNone && rng.IntN(15) == 0 {
		size = OneOf(rng, limit-margin, limit+1)
	}
	m := client.Message{Value: randomValue(rng, size)}
	if rng.IntN(4) > 0 {
		m.Key = fmt.Append(nil, "k", rng.IntN(12))
	}
	return m
}

// sendSome publishes one message, or a burst that fills the producer's pipeline.
func (w *streams) sendSome(ctx context.Context, rng *rand.Rand, p *streamProducer) {
	for range OneOf(rng, 1, 1, 1, 1, 1, 2, 2, 10) {
		m := w.newMessage(rng, p)
		s := w.number(p.history, &m)
		w.publish(p.Producer, s, m)
		Sleep(ctx, Between(rng, 0, time.Millisecond))
	}
}

// sendAndClose publishes with a new producer in the process of p, and closes it. The partitions may then forget it, and
// must still store none of its messages twice.
func (w *streams) sendAndClose(ctx context.Context, rng *rand.Rand, p *streamProducer) {
	kind := producerKind{name: "short_lived", traits: model.Producer{Idempotent: true, Retries: true}}
	once, err := w.newProducerIn(p.process, kind, fmt.Sprint(p.history.Label, "-", w.Now().Milliseconds()))
	if err != nil {
		return
	}
	if w.On("streams.short_lived.partition", 50) {
		w.sendToPartition(rng, once)
	} else {
		w.sendSome(ctx, rng, once)
	}
	w.Note(once.history.Label, "has closed: %v", once.Close(ctx))
}

// sendToPartition publishes a few messages that name their partition. A new producer batches them before it knows the
// topic's limits.
func (w *streams) sendToPartition(rng *rand.Rand, p *streamProducer) {
	partition := client.Partition(uint32(rng.IntN(w.history.Partitions)))
	for range 1 + rng.IntN(largestBatch) {
		m := w.newMessage(rng, p)
		m.Partition = partition
		s := w.number(p.history, &m)
		w.publish(p.Producer, s, m)
	}
}

// newUnit returns the messages of a batch or a transaction.
func (w *streams) newUnit(rng *rand.Rand, p *streamProducer, atomic bool) (unit []*model.Send, messages []client.Message) {
	for range 1 + rng.IntN(largestBatch) {
		m := w.newMessage(rng, p)
		unit = append(unit, w.number(p.history, &m))
		messages = append(messages, m)
	}
	w.locked(func() {
		for _, s := range unit {
			s.Unit, s.Atomic, s.Keyed = unit, atomic, s.Keyed && atomic
		}
	})
	return unit, messages
}

func (w *streams) sendBatch(_ context.Context, rng *rand.Rand, p *streamProducer) {
	unit, messages := w.newUnit(rng, p, false)
	var batch client.Batch
	for _, m := range messages {
		err := batch.Add(m.Key, m.Value, m.Headers...)
		w.Require(err == nil, "client", "add to a batch: %v", err)
	}
	done := func(ack client.Ack, err error) {
		for _, s := range unit {
			w.answer(s, ack, err)
			ack.Offset++
		}
	}
	if err := p.AsyncBatch(w.topic, uint32(rng.IntN(w.history.Partitions)), &batch, done); err != nil {
		done(client.Ack{}, err)
	}
}

func (w *streams) sendAtomic(ctx context.Context, rng *rand.Rand, p *streamProducer) {
	unit, messages := w.newUnit(rng, p, true)
	err := p.SendAtomic(ctx, messages...)
	w.Reach("SendAtomic " + OutcomeOf(err).String())
	for _, s := range unit {
		w.answer(s, client.Ack{}, err)
	}
}

// sendWithID publishes a message with a new ID, or repeats an ID with the same or another value. A few messages have
// none, because the producer must keep the order of both kinds.
func (w *streams) sendWithID(_ context.Context, rng *rand.Rand, p *streamProducer) {
	m := client.Message{Key: fmt.Append(nil, "k", rng.IntN(12)), Value: randomValue(rng, 32)}
	var earlier *model.Send
	w.locked(func() {
		withIDs := slices.DeleteFunc(slices.Clone(w.sends), func(s *model.Send) bool { return s.ID == "" })
		switch choice := rng.IntN(10); {
		case choice == 0:
		case choice < 6 || len(withIDs) == 0:
			m.ID = fmt.Sprint("id-", len(withIDs))
		default:
			s := withIDs[len(withIDs)-1-rng.IntN(min(len(withIDs), OneOf(rng, 1, 10, 50)))]
			m.Key, m.ID = []byte(s.Key), s.ID
			if choice < 9 {
				earlier, m.Value = s, w.messages[s.Number].Value
			}
		}
	})
	s := w.number(p.history, &m)
	if earlier != nil {
		w.locked(func() { s.Value = earlier.Value })
	}
	w.publish(p.Producer, s, m)
}

// closeProducers requires that every producer works again, unless it is fenced, and waits for all answers.
func (w *streams) closeProducers(ctx context.Context) error {
	if w.closed {
		return nil
	}
	w.closed = true
	for _, p := range w.producers {
		for partition := range uint32(w.history.Partitions) {
			if err := Eventually(ctx, func() error { return w.probe(ctx, p, partition) }); err != nil {
				return fmt.Errorf("%s cannot publish to partition %d: %w", p.history.Label, partition, err)
			}
		}
		if err := p.Close(ctx); ctx.Err() != nil {
			return fmt.Errorf("close %s: %w", p.history.Label, err)
		}
	}
	return nil
}

func (w *streams) probe(ctx context.Context, p *streamProducer, partition uint32) error {
	m := client.Message{Partition: client.Partition(partition), Value: []byte("last")}
	s := w.number(p.history, &m)
	ack, err := p.Send(ctx, m)
	w.answer(s, ack, err)
	if errors.Is(err, protocol.Fenced) {
		return nil
	}
	return err
}
