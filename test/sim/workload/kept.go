package workload

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/sim/model"
)

// oldAge is the retention that only old messages exceed. It is longer than a phase may take, so no other message
// expires while a phase waits for space.
const oldAge = Patience + time.Minute

// KeptTopic is a topic of one partition that one goroutine writes, changes and reads, so that model.Kept can judge it.
type KeptTopic struct {
	*Process
	Topic string

	rng           *rand.Rand
	producer      *client.Producer
	transactional *client.TransactionalProducer // nil until the first transaction
	history       model.Kept
	values        [][]byte // by number
	onceHeld      []uint64 // the offsets of the jobs that a queue has held, ascending
}

// NewKeptTopic creates a topic. Each setting is a name and a value, written as on the command line.
func (e *Env) NewKeptTopic(ctx context.Context, topic string, settings ...string) (*KeptTopic, error) {
	p, err := e.Connect(ctx, topic+"-admin")
	if err != nil {
		return nil, err
	}
	t := &KeptTopic{Process: p, Topic: topic, rng: e.Rand(topic + " values")}
	if err := t.parse(settings).CreateTopic(ctx, p); err != nil {
		return nil, err
	}
	t.producer, err = p.NewProducer()
	return t, err
}

func (t *KeptTopic) parse(namesAndValues []string) *Settings {
	s := &Settings{env: t.env, owner: t.Topic, table: protocol.Settings}
	for i := 0; i < len(namesAndValues); i += 2 {
		s.Set(namesAndValues[i], namesAndValues[i+1])
	}
	return s
}

// Limit gives the topic these limits, and lifts the others.
func (t *KeptTopic) Limit(ctx context.Context, l model.Limits) error {
	cleanup, retention := "delete", "7d"
	if l.Compacts {
		cleanup = "compact"
	}
	if l.Expires {
		retention = "2s"
	}
	if l.DropsOld {
		retention = oldAge.String()
	}
	t.history.SetLimits(l)
	return t.Set(ctx, "cleanup", cleanup, "retention", retention, "retention_bytes", strconv.Itoa(l.Bytes))
}

// Age makes the messages so far old, by letting the time pass.
func (t *KeptTopic) Age(pass func(time.Duration)) {
	for _, m := range t.history.Messages {
		m.Old = true
	}
	pass(oldAge)
}

// Set changes settings that remove no message.
func (t *KeptTopic) Set(ctx context.Context, namesAndValues ...string) error {
	return Eventually(ctx, func() error {
		err := t.alterLikeKafka(ctx, t.Topic, t.parse(namesAndValues).List)
		t.env.Note(t.Name, "sets %v, error %v", namesAndValues, err)
		return err
	})
}

// Publish sends one message outside of a transaction.
func (t *KeptTopic) Publish(ctx context.Context, key string, size int) error {
	_, err := t.send(ctx, t.producer.Send, key, size)
	return err
}

// Transact sends a message for each key in one transaction, and commits or aborts it.
func (t *KeptTopic) Transact(ctx context.Context, keys []string, size int, commits bool) (err error) {
	if t.transactional == nil {
		if t.transactional, err = t.NewTransactionalProducer(ctx, t.Topic); err != nil {
			return err
		}
	}
	tx, err := t.transactional.Begin(ctx)
	if err != nil {
		return err
	}
	for _, key := range keys {
		m, err := t.send(ctx, tx.Send, key, size)
		if err != nil {
			return err
		}
		m.Aborted = !commits
	}
	if commits {
		err = tx.Commit(ctx)
	} else {
		err = tx.Abort(ctx)
	}
	t.env.Note(t.Name, "ends its transaction, commits %v, error %v", commits, err)
	return err
}

func (t *KeptTopic) send(ctx context.Context, send func(context.Context, client.Message) (client.Ack, error), key string, size int) (*model.KeptMessage, error) {
	number := len(t.values)
	value := randomValue(t.rng, size)
	headers := []client.Header{{Name: numberHeader, Value: []byte(strconv.Itoa(number))}}
	ack, err := send(ctx, client.Message{Topic: t.Topic, Key: []byte(key), Value: value, Headers: headers})
	t.env.Note(t.Name, "message %d (key %s) is %v, error %v", number, key, ack, err)
	m := &model.KeptMessage{Key: key, Bytes: size, Outcome: OutcomeOf(err), Offset: ack.Offset}
	t.values = append(t.values, value)
	t.history.Messages = append(t.history.Messages, m)
	return m, err
}

// Trim removes the oldest share of the messages that are left.
func (t *KeptTopic) Trim(ctx context.Context, share float64) error {
	read, err := t.Verify(ctx)
	if err != nil || len(read) == 0 {
		return err
	}
	offset := read[int(share*float64(len(read)))].Offset
	t.history.Trim(offset)
	return Eventually(ctx, func() error {
		items, err := t.TrimTopic(ctx, t.Topic, 0, protocol.At(offset), false)
		t.env.Note(t.Name, "trims to %d: %+v, error %v", offset, items, err)
		return err
	})
}

// Compact runs compactions until each key has one message.
func (t *KeptTopic) Compact(ctx context.Context) error {
	return t.await(ctx, func() error {
		items, err := t.CompactTopic(ctx, t.Topic, 0)
		if err == nil {
			items, err = t.AwaitCompaction(ctx, t.Topic, items, nil)
		}
		t.env.Note(t.Name, "compacts: %+v, error %v", items, err)
		return errors.Join(err, t.requireWithinLimits(ctx))
	})
}

// AwaitLimits waits until the topic has removed what its limits ask for.
func (t *KeptTopic) AwaitLimits(ctx context.Context) error {
	return t.await(ctx, func() error { return t.requireWithinLimits(ctx) })
}

// AwaitSize waits until the files of the leader take at most so many bytes.
func (t *KeptTopic) AwaitSize(ctx context.Context, limit int) error {
	return t.await(ctx, func() error {
		info, err := t.DescribeTopic(ctx, t.Topic)
		if err != nil {
			return err
		}
		if p := info.Partitions[0]; p.State != protocol.PartitionOK || p.Bytes > uint64(limit) {
			return fmt.Errorf("%s is %v and has %d bytes, where %d are expected at most", t.Topic, p.State, p.Bytes, limit)
		}
		return nil
	})
}

// await is Eventually with longer pauses, which keep a seed fast. It gives up once a rule is broken.
func (t *KeptTopic) await(ctx context.Context, try func() error) error {
	return Eventually(ctx, func() error {
		err := try()
		if t.env.Failed() {
			return nil
		}
		if err != nil {
			Sleep(ctx, 2*time.Second)
		}
		return err
	})
}

func (t *KeptTopic) requireWithinLimits(ctx context.Context) error {
	read, err := t.Verify(ctx)
	if err != nil {
		return err
	}
	if e, found := t.history.Overdue(read); found {
		return fmt.Errorf("%s still has %v, among %d messages", t.Topic, e.Address, len(read))
	}
	return nil
}

// Verify reads the committed messages, and has the model judge them.
func (t *KeptTopic) Verify(ctx context.Context) (read []model.Entry, err error) {
	err = Eventually(ctx, func() error {
		read = nil
		if err := t.requireStable(ctx); err != nil {
			return err
		}
		if err := t.ReadAll(ctx, t.Topic, func(r *client.Record) { read = append(read, t.entryOf(r)) }); err != nil {
			return err
		}
		held, err := t.readHeldBefore(ctx, read)
		read = append(held, read...)
		return err
	})
	if err != nil {
		return nil, err
	}
	t.env.Note(t.Name, "reads%s", offsetRanges(read))
	t.env.Report(t.history.Check(read))
	return read, nil
}

// readHeldBefore reads the held jobs that precede what a reader got from the start. After a thinning, they can be read
// only at their addresses.
func (t *KeptTopic) readHeldBefore(ctx context.Context, read []model.Entry) (held []model.Entry, err error) {
	for _, offset := range t.onceHeld {
		if len(read) > 0 && offset >= read[0].Offset {
			break
		}
		for r, err := range t.Read(ctx, t.Topic, client.From(protocol.At(offset)), client.Until(protocol.At(offset+1))) {
			if errors.Is(err, protocol.OffsetOutOfRange) {
				break
			}
			if err != nil {
				return nil, err
			}
			held = append(held, t.entryOf(r))
		}
	}
	return held, nil
}

// requireStable returns an error while a transaction holds back readers. Its end reaches the partition after its answer.
func (t *KeptTopic) requireStable(ctx context.Context) error {
	stable, err := t.offsets(ctx, t.Topic, protocol.End)
	if err != nil {
		return err
	}
	info, err := t.DescribeTopic(ctx, t.Topic)
	if err != nil {
		return err
	}
	if p := info.Partitions[0]; p.State != protocol.PartitionOK || stable[0].End != p.End {
		return fmt.Errorf("%s is %v, and its readers wait at offset %d of %d, although all transactions have ended", t.Topic, p.State, stable[0].End, p.End)
	}
	return nil
}

func (t *KeptTopic) entryOf(r *client.Record) model.Entry {
	number := int(headerNumber(r, numberHeader))
	intact := number < len(t.values) && bytes.Equal(r.Value, t.values[number])
	if !intact {
		number = 0
	}
	return model.Entry{Address: model.Address{Offset: r.Offset}, Number: number, Intact: intact}
}
