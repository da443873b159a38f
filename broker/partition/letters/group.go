package letters

import (
	"context"
	"fmt"
	"math"
	"time"

	"github.com/millrace-mq/millrace/broker/partition/log/logread"
	"github.com/millrace-mq/millrace/broker/queue"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

const (
	// repeatWindow is how many of the newest letters are searched for one that a group has stored already. A group
	// records nothing before its letter, so it has no mark from which to search.
	repeatWindow = 1000
	// maxHolder bounds the name of a member, in bytes.
	maxHolder = 200
)

// SendForGroup stores the dead letter of a record that a consumer group has given up, unless that letter is waiting
// already. The caller has checked that the offset is visible. owns fails if the member has lost the partition.
//
// Durability: the letter is committed.
func (s *Sender) SendForGroup(ctx context.Context, mover *Mover, m *protocol.GroupDeadLetter, owns func() error) error {
	topic := s.log.Topic.Name()
	target := settingrules.DefaultDeadLetter(topic)
	if target == protocol.NoDeadLetter {
		return &protocol.Error{Code: protocol.BadRequest,
			Detail: fmt.Sprintf("topic %s holds dead letters, and has no dead-letter topic", topic),
			Hint:   "return nil from the handler to skip the record"}
	}
	// A request that timed out may still be running when its repeat arrives, or when its member asks for the letters.
	// So the turn also covers the creation of the topic, which never waits for a turn itself.
	if err := s.groupTurn.LockUnlessDone(ctx); err != nil {
		return err
	}
	defer s.groupTurn.Unlock()
	if err := owns(); err != nil { // the next owner may have listed the letters already
		return err
	}
	to, err := s.host.Target(ctx, target)
	if err != nil {
		return err
	}
	// This fails if the destination has no leader, before the letter takes a turn for which other topics wait.
	end, err := to.End(ctx, Partition(s.log.Number, to.Partitions()))
	if err != nil {
		return err
	}
	release, err := mover.admitGroupLetter(ctx, s.log.Topic.Settings().MaxMessageBytes)
	if err != nil {
		return err
	}
	defer release()
	sender := queueSender{s, s.sourceOf(m.Group), to}
	dying := dyingOf(m, s.log.Node.Now())
	if found, err := sender.findRecent(ctx, dying, end); found || err != nil {
		return err
	}
	// If send stores nothing without an error, it has found the letter that a former leader sent.
	_, err = sender.send(ctx, []queue.Dying{dying}, false)
	return err
}

func (s *Sender) sourceOf(group string) LetterSource {
	return LetterSource{Topic: s.log.Topic.Name(), Partition: s.log.Number, Group: []byte(group)}
}

// dyingOf describes a group's record as a queue describes a job that its worker has rejected.
func dyingOf(m *protocol.GroupDeadLetter, now int64) queue.Dying {
	age := time.Duration(min(m.AgeMillis, uint64(now/int64(time.Millisecond)))) * time.Millisecond
	return queue.Dying{
		Offset:        m.Offset,
		Attempts:      uint16(min(m.Attempts, math.MaxUint16)),
		Reason:        queue.ClipReason(queue.ReasonRejected+m.Error, protocol.MaxReason),
		Holder:        display.Clip(m.Holder, maxHolder),
		FirstDelivery: now - int64(age),
		LastDelivery:  now,
	}
}

// findRecent reports whether the letter of a group's record is waiting among the letters just before end. It sets the
// source's Since to the record's time.
func (s *queueSender) findRecent(ctx context.Context, d queue.Dying, end uint64) (found bool, err error) {
	r := s.log.Storage.FrameReader()
	defer r.Close()
	record, _, err := logread.Record(r, d.Offset)
	if err != nil {
		return false, nil // compose decides what the error means
	}
	s.source.Since = int64(record.Timestamp) // an older letter belongs to a deleted topic of this name
	target := Partition(s.source.Partition, s.to.Partitions())
	query := LetterQuery{Source: s.source, Offsets: []uint64{d.Offset}, From: end - min(end, repeatWindow), Newest: true}
	have, err := s.to.Find(ctx, target, &query)
	return len(have) > 0, err
}
