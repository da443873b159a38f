package flows

import (
	"bytes"
	"slices"

	"github.com/millrace-mq/millrace/broker/partition/env"
	"github.com/millrace-mq/millrace/broker/partition/log/logread"
	"github.com/millrace-mq/millrace/broker/partition/log/partlog"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/storage"
)

// This file decides the partition, key, priority and queue of a job's steps. Whether a step is accepted
// must not depend on the partitions, the other queues or the queue's settings, because operators change those while flows run.

// OtherTopics is what the placement of steps needs of the topics that they go to.
type OtherTopics interface {
	// PartitionOfKey returns the partition of a key in a topic. ok is false if messages with one key replace each other
	// there.
	PartitionOfKey(topic string, key []byte) (partition uint32, ok bool)
	// Admit refuses steps that their partition would not take.
	Admit(output *txn.Output) error
}

// stepSource is a job that returns steps, with what their placement needs to know of its queue.
type stepSource struct {
	log        *partlog.Log
	others     OtherTopics
	frames     *storage.FrameReader // for the job's message, so that it is read from the disk only once
	job        uint64
	queue      string
	generation uint32
	settings   protocol.SubscriptionSettings
	inBatch    bool // a batch waits for the steps
}

// newStepSource copies what placement needs to know of the job's queue, so that the steps can be placed without the
// lock. Unless it fails, the caller must close the result's frame reader.
func (x *Service) newStepSource(in *txn.Input, kind flow.Kind, others OtherTopics) (stepSource, error) {
	s := stepSource{log: x.log, others: others, job: in.Acks[0].Base, queue: in.Name}
	log, err := x.log.Ready()
	if err != nil {
		return s, err
	}
	s.frames = log.FrameReader()
	err = x.host.WithQueue(in.Name, func(q *Queue) {
		s.generation, s.settings = q.generation, q.owner.Spec().Settings
		s.inBatch = kind == flow.KindBatch || q.Batches.Owner(s.job) != nil
	})
	return s, err
}

func (s *stepSource) has(id protocol.SettingID) bool { return s.settings.Get(id) != 0 }

func (s *stepSource) names(id protocol.SettingID) bool {
	_, named := protocol.TopicSettings(s.settings).Get(id)
	return named
}

// ownFrames returns the frames of the steps in the job's topic, including a callback.
func (s *stepSource) ownFrames(m *txn.Request, e *flow.Ending) (frames [][]byte) {
	for _, output := range m.Outputs {
		if output.Target.Topic == s.log.Topic.Name() {
			frames = append(frames, output.Frames)
		}
	}
	if e.Kind == flow.KindBatch {
		frames = append(frames, e.Callback)
	}
	return frames
}

// placement works out from the queue's settings where a job's steps go and what they inherit. The steps of a batch stay
// in the job's partition. If they inherit the job's key or priority, it reads the job's message for those. A message
// that is gone or damaged passes nothing on.
func (s *stepSource) placement(outputs []txn.Output) (flow.Placement, error) {
	placement := flow.Placement{Home: s.log.AsTarget(), StayHome: s.inBatch, Lane: protocol.LaneNormal}
	// The limit of a key holds only in its partition. Under latest, a step outside its batch could be replaced.
	limitsKeys := s.has(protocol.SettingOrdered) || s.has(protocol.SettingKeyInFlight) || s.has(protocol.SettingKeyRate)
	placement.RouteSideSteps = limitsKeys && !s.has(protocol.SettingLatest)
	inheritsKey, partsToo := s.inheritsKey()
	placement.KeylessParts = !partsToo
	elsewhere := s.topicsThatMayInherit(outputs)
	if !inheritsKey && !s.has(protocol.SettingInheritPriority) && len(elsewhere) == 0 {
		return placement, nil
	}
	record, lane, err := logread.Record(s.frames, s.job)
	if logread.Unreadable(err) { // removed or damaged since its delivery, so another attempt could not even start
		return placement, nil
	}
	if err != nil {
		return placement, s.log.At(err)
	}
	if inheritsKey {
		placement.Key = bytes.Clone(record.Key)
		placement.KeyPartition = PartitionOfKey(s.log.Topic, record.Key)
	}
	if s.has(protocol.SettingInheritPriority) {
		placement.Lane = lane
	}
	if record.Key != nil && len(elsewhere) > 0 {
		placement.KeyElsewhere = bytes.Clone(record.Key)
		placement.PartitionsElsewhere = s.partitionsOfKey(elsewhere, record.Key)
	}
	mustInheritKey := placement.Key != nil && s.names(protocol.SettingInheritKey)
	mustInheritLane := placement.Lane != protocol.LaneNormal && s.names(protocol.SettingInheritPriority)
	placement.MustInherit = mustInheritKey || mustInheritLane
	return placement, nil
}

// topicsThatMayInherit returns the other topics that get steps without a key, unless the queue has inherit_key=no.
func (s *stepSource) topicsThatMayInherit(outputs []txn.Output) (topics []string) {
	if s.names(protocol.SettingInheritKey) && !s.has(protocol.SettingInheritKey) {
		return nil
	}
	for _, output := range outputs {
		if output.Target.Topic != s.log.Topic.Name() && hasKeylessStep(output.Frames) {
			topics = append(topics, output.Target.Topic)
		}
	}
	return topics
}

// partitionsOfKey returns the partition of a key in each of the topics in which steps can share it.
func (s *stepSource) partitionsOfKey(topics []string, key []byte) map[string]uint32 {
	partitions := make(map[string]uint32)
	for _, topic := range topics {
		if partition, ok := s.others.PartitionOfKey(topic, key); ok {
			partitions[topic] = partition
		}
	}
	return partitions
}

// inheritsKey reports whether the steps in the job's topic get its key, and whether that includes the parts of a batch.
// If the queue sets inherit_key, that decides. Otherwise they inherit the key except where sharing it does harm.
func (s *stepSource) inheritsKey() (steps, parts bool) {
	if value, named := protocol.TopicSettings(s.settings).Get(protocol.SettingInheritKey); named {
		return value != 0, value != 0
	}
	replaces := s.has(protocol.SettingLatest) // steps would replace each other
	// In an ordered queue, parts would run one at a time, and one that waits for another would stop the key for good.
	// Under key_rate they get the key nevertheless, because no rate applies to a job without one.
	sideBySide := s.has(protocol.SettingOrdered) && !s.has(protocol.SettingKeyRate)
	return !replaces, !replaces && !sideBySide
}

// escapesKeyRate reports whether the job counts toward the rate of a key, and returns a step that will not, because
// latest keeps it from inheriting that key. With inherit_key=no, the user has asked for that.
func (s *stepSource) escapesKeyRate(m *txn.Request, e *flow.Ending) bool {
	withholdsKey := s.has(protocol.SettingLatest) && !s.names(protocol.SettingInheritKey)
	if !withholdsKey || !s.has(protocol.SettingKeyRate) || !slices.ContainsFunc(s.ownFrames(m, e), hasKeylessStep) {
		return false
	}
	job, _, err := logread.Record(s.frames, s.job)
	return err == nil && job.Key != nil
}

// hasKeylessStep reports whether verified frames have a message without a key.
func hasKeylessStep(frames []byte) (found bool) {
	_ = logread.EachFrame(frames, func(f protocol.Frame) error {
		for it := protocol.Records(f); !found && it.Next(); {
			found = it.Record.Key == nil
		}
		return nil
	}) // the function returns no error
	return found
}

// PartitionOfKey returns the partition to which producers send a key.
func PartitionOfKey(t env.Topic, key []byte) uint32 {
	return t.Settings().KeyHash.Partition(key, t.PartitionCount())
}

// placeSteps rewrites the steps in a request with the key and the priority that they inherit from their job, and moves
// them to the right partitions. An inherited key makes a message larger, so the size limits are checked again.
func (s *stepSource) placeSteps(m *txn.Request, e *flow.Ending) error {
	placement, err := s.placement(m.Outputs)
	if err != nil || !placement.Changes(m.Outputs, e) {
		return err
	}
	outputs, err := placement.Apply(m.Outputs, e)
	if err != nil {
		return err
	}
	m.Outputs, m.Flow = outputs, e.Encode()
	for _, frames := range s.ownFrames(m, e) {
		if _, err := txn.Verify(frames, s.log.Topic.Settings().MaxMessageBytes); err != nil {
			return flow.Named("a step with its inherited key", err)
		}
	}
	for i := range m.Outputs {
		if _, moved := placement.PartitionsElsewhere[m.Outputs[i].Target.Topic]; moved {
			if err := s.others.Admit(&m.Outputs[i]); err != nil {
				return flow.Named("a step with its inherited key", err)
			}
		}
	}
	return txn.CheckLimits(m)
}

// addressSteps marks the steps in the job's own topic with the job's queue. Every queue of a topic normally gets every
// message, but a step must run only in the queue of its flow.
func (s *stepSource) addressSteps(m *txn.Request) {
	for i := range m.Outputs {
		if output := &m.Outputs[i]; output.Target.Topic == s.log.Topic.Name() {
			members := s.inBatch && output.Target == s.log.AsTarget()
			output.Frames = flow.Address(output.Frames, flow.Recipient(s.generation), !members)
		}
	}
}
