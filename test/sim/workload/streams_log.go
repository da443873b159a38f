package workload

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/sim/model"
)

const (
	// numberHeader has the number of a message. It is a header because a tombstone has no value. The name is one
	// that may differ between the repeats of a message ID.
	numberHeader = "x-request-id"
	// maxSends keeps a seed fast.
	maxSends = 600
	// addedPartitions is how many partitions a topic can gain during a run.
	addedPartitions = 2
)

// numberedTopic is a topic whose messages have numbers, by which a record is traced back to its publish.
type numberedTopic struct {
	*Env
	topic    string
	settings *Settings
	admin    *Process

	mu       sync.Mutex // guards what follows, and the history of the workload
	sends    []*model.Send
	messages []client.Message // by number
	answered int
}

// open connects the administrator. The caller completes the settings, and creates the topic.
func (t *numberedTopic) open(ctx context.Context, topic string) (err error) {
	t.topic, t.settings = topic, t.TopicSettings(topic)
	t.admin, err = t.Connect(ctx, topic+"-admin")
	return err
}

// locked runs f with the history locked.
func (t *numberedTopic) locked(f func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	f()
}

// isFull reports whether the run has enough messages.
func (t *numberedTopic) isFull() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return !t.mayPublish(len(t.sends), t.answered, maxSends)
}

// randomValue returns a value that compression shrinks by about a quarter.
func randomValue(rng *rand.Rand, size int) []byte {
	value := make([]byte, size)
	for i := 0; i+8 <= size*3/4; i += 8 {
		binary.LittleEndian.PutUint64(value[i:], rng.Uint64())
	}
	return value
}

// number records that a message is sent now, and gives it its topic and its number.
func (t *numberedTopic) number(p *model.Producer, m *client.Message) *model.Send {
	t.mu.Lock()
	defer t.mu.Unlock()
	s := &model.Send{Number: len(t.sends), Value: len(t.sends), Producer: p, Key: string(m.Key), ID: m.ID, Tombstone: m.Value == nil}
	s.Start, s.End = t.Now(), model.Never
	s.Keyed = m.Key != nil && m.Partition == client.PartitionRef{}
	if !m.DeliverAt.IsZero() {
		s.Due = t.Since(m.DeliverAt)
	}
	digits := strconv.Itoa(s.Number)
	m.Topic, m.Headers = t.topic, []client.Header{{Name: numberHeader, Value: []byte(digits)}}
	s.Bytes = len(m.Key) + len(numberHeader) + len(digits) + len(m.Value)
	t.sends, t.messages = append(t.sends, s), append(t.messages, *m)
	return s
}

// publish sends a numbered message without waiting for the answer.
func (t *numberedTopic) publish(p *client.Producer, s *model.Send, m client.Message) {
	done := func(ack client.Ack, err error) { t.answer(s, ack, err) }
	if err := p.Async(m, done); err != nil {
		done(client.Ack{}, err)
	}
}

// answer records the answer to a publish.
func (t *numberedTopic) answer(s *model.Send, ack client.Ack, err error) {
	t.Note(s.Producer.Label, "message %d of %.4f (key %q, ID %q, tombstone %v, due %v) is %v, level %v, duplicate %v, error %v",
		s.Number, s.Start.Seconds(), s.Key, s.ID, s.Tombstone, s.Due, ack, ack.Level, ack.Duplicate, err)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.Require(s.End == model.Never, "publish/answer", "message %d was answered twice", s.Number)
	t.countPublish(s.Number, err)
	t.answered++
	s.End, s.Outcome, s.Refusal = t.Now(), OutcomeOf(err), refusalOf(err)
	if failed, is := errors.AsType[*client.DeliveryError](err); is && !failed.Sent {
		s.Outcome = model.Refused
	}
	s.TimedOut = errors.Is(err, context.DeadlineExceeded)
	if conflict, is := errors.AsType[*client.IDConflictError](err); is {
		ack = conflict.First
	}
	s.Address, s.Reached = model.Address{Partition: ack.Partition, Offset: ack.Offset}, model.Level(ack.Level)
	s.Located = err == nil && ack.Level != protocol.LevelNone && !ack.Scheduled()
	s.Duplicate = err == nil && ack.Duplicate
	switch {
	case s.Duplicate && s.ID != "":
		t.Reach("send recognized by its ID")
	case s.Duplicate:
		t.Reach("send recognized by its sequence number")
	case err != nil:
		t.Reach(fmt.Sprintf("send %v: %s", s.Outcome, s.Refusal))
	}
}

func refusalOf(err error) model.Refusal {
	switch {
	case err == nil:
		return ""
	case errors.Is(err, protocol.TooLarge):
		return model.TooLarge
	case errors.Is(err, protocol.Fenced):
		return model.Fenced
	case client.IsBacklogFull(err):
		return model.BacklogFull
	case errors.Is(err, protocol.IDConflict):
		return model.IDConflict
	case errors.Is(err, protocol.Quota):
		return model.TooManyIDs
	case errors.Is(err, protocol.UnknownPartition):
		return model.NewPartition
	}
	return model.OtherFailure
}

// entryOf compares a record with the message that has its number.
func (t *numberedTopic) entryOf(r *client.Record) model.Entry {
	e := model.Entry{Address: model.Address{Partition: r.Partition, Offset: r.Offset}, At: t.Since(r.Time())}
	digits, _ := r.Headers.Get(numberHeader)
	number, err := strconv.Atoi(string(digits))
	t.mu.Lock()
	defer t.mu.Unlock()
	if err != nil || number < 0 || number >= len(t.messages) {
		return e
	}
	m := t.messages[number]
	sameValue := bytes.Equal(r.Value, m.Value) && (r.Value == nil) == (m.Value == nil)
	e.Number, e.Intact = number, sameValue && bytes.Equal(r.Key, m.Key) && r.MessageID() == m.ID
	return e
}

// readLog returns every message of the topic.
func (t *numberedTopic) readLog(ctx context.Context) (model.Log, error) {
	log := model.Log{}
	return log, t.admin.ReadAll(ctx, t.topic, func(r *client.Record) {
		log[r.Partition] = append(log[r.Partition], t.entryOf(r))
	})
}

// offsets resolves a position in every partition.
func (p *Process) offsets(ctx context.Context, topic string, position protocol.Position) ([]protocol.PartitionOffsets, error) {
	partitions, err := p.Offsets(ctx, topic, position)
	for _, answer := range partitions {
		if answer.Status != protocol.OK {
			return nil, fmt.Errorf("partition %d: %w", answer.Partition, answer.Status)
		}
	}
	return partitions, err
}

// committed returns the offsets of a group, with 0 where it has none.
func (p *Process) committed(ctx context.Context, group, topic string) (map[uint32]uint64, error) {
	partitions, err := p.Committed(ctx, group, topic)
	offsets := map[uint32]uint64{}
	for _, answer := range partitions {
		if offsets[answer.Partition] = answer.Committed; answer.Committed == protocol.NoStop {
			offsets[answer.Partition] = 0
		}
	}
	return offsets, err
}

// addPartitions asks for more partitions than the topic began with.
func (t *numberedTopic) addPartitions(ctx context.Context) model.Call {
	call, err := t.Call(func() error {
		more := protocol.Setting{ID: protocol.SettingPartitions, Value: uint64(t.settings.Get("partitions") + addedPartitions)}
		_, err := t.admin.AlterTopicAllowingReorder(ctx, t.topic, protocol.TopicSettings{more})
		return err
	})
	t.Note(t.admin.Name, "adds partitions, error %v", err)
	t.Reach("add partitions " + call.Outcome.String())
	return call
}

// mayBeDamage reports whether a reader's error can come from damage that the simulation has caused.
func (e *Env) mayBeDamage(err error) bool {
	return errors.Is(err, protocol.Corrupt) && e.Conditions().Had("damage", "read_error")
}
