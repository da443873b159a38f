package httpapi

import (
	"net/http"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
)

// This file encodes the messages of a publish for the broker. A frame holds consecutive messages with the same
// attributes. A run is the frames that go to one partition together, which the broker stores or refuses as a whole.

// maxRunBytes bounds a run before compression, unless it has only one message.
const maxRunBytes = 4 * maxFrameBytes

func (p *publication) checkPartition(m *newMessage, facts native.TopicFacts) error {
	if m.partition != nil && *m.partition >= facts.Partitions {
		return refuse(http.StatusNotFound, protocol.UnknownPartition, "topic %s has %s, so none with the number %d",
			p.topic, display.Count(facts.Partitions, "partition"), *m.partition)
	}
	return nil
}

func (m *newMessage) checkSize(facts native.TopicFacts) error {
	if size := len(m.key) + len(m.headers) + len(m.value); size > int(facts.MaxMessage) {
		return tooLarge("key, headers and value of the message", int64(size), int64(facts.MaxMessage), "max_message_bytes")
	}
	return nil
}

// route returns the message's partition. fixed is false if any partition will do.
func (m *newMessage) route(facts native.TopicFacts) (partition uint32, fixed bool) {
	switch {
	case m.partition != nil:
		return *m.partition, true
	case m.key != nil:
		return facts.KeyHash.Partition(m.key, facts.Partitions), true
	case m.id != "":
		// Duplicates are found only within a partition, so a repeat must go to the same one.
		return protocol.PartitionOf([]byte(m.id), facts.Partitions), true
	}
	return 0, false
}

// partitionBatches groups the messages of a request by partition. Most requests have one partition, so the map is created only
// for a second one.
type partitionBatches struct {
	list    []partitionBatch
	indexOf map[uint32]int // index in list, except for the first partition
}

// add assigns the message with this index to a partition.
func (l *partitionBatches) add(partition uint32, index int) {
	i := l.indexOf[partition] // 0 for the first partition, and for a new one
	if len(l.list) == 0 || l.list[i].partition != partition {
		i = len(l.list)
		l.list = append(l.list, partitionBatch{partition: partition})
		// The map is made only for a second partition, so that the usual publish to one allocates none.
		if i == 1 {
			l.indexOf = map[uint32]int{}
		}
		if i > 0 {
			l.indexOf[partition] = i
		}
	}
	l.list[i].indexes = append(l.list[i].indexes, index)
}

func (m *newMessage) recordSize() int { return protocol.RecordSize(m.key, m.value, m.headers) }

func encodedSize(messages []newMessage) (size int) {
	for i := range messages {
		size += messages[i].recordSize()
	}
	return size
}

func (m *newMessage) delayed() bool { return m.prelude.DeliverAt != 0 }

// sharesRun reports whether two messages may be in one run. The broker requires that all messages of a run are delayed
// or none is, and likewise that all have IDs or none has. With IDs, all or none must name their partition.
func (m *newMessage) sharesRun(other *newMessage) bool {
	if m.id != "" && (m.partition == nil) != (other.partition == nil) {
		return false
	}
	return (m.id == "") == (other.id == "") && m.delayed() == other.delayed()
}

// sharesFrame reports whether two messages may be in one frame, which has one lane and one expiry. Each delayed message
// needs its own frame, so that it gets its own ticket.
func (m *newMessage) sharesFrame(other *newMessage) bool {
	return m.sharesRun(other) && !m.delayed() && m.lane == other.lane && m.prelude.ExpireAt == other.prelude.ExpireAt
}

// encodedRun is one PRODUCE run.
type encodedRun struct {
	frames   []byte
	messages int
}

// encodeRun encodes as many of the messages at indexes as one run takes. After an error, run.messages is the number of
// messages before the one at fault.
func encodeRun(indexes []int, messages []newMessage, facts native.TopicFacts) (run encodedRun, err error) {
	for runSize := 0; run.messages < len(indexes); {
		rest := indexes[run.messages:]
		first := &messages[rest[0]]
		n, size := frameLength(rest, messages)
		// A frame after the first must fit in the run, and be of a kind that can share it.
		if runSize > 0 && (runSize+size > maxRunBytes || !first.sharesRun(&messages[indexes[0]])) {
			break
		}
		batch := protocol.Batch{Prelude: first.framePrelude(facts)}
		batch.Grow(size)
		for i, index := range rest[:n] {
			m := &messages[index]
			// Run.Next needs to know where frames end, to give each message its ticket from the acknowledgement.
			m.endsFrame = i == n-1
			if err := batch.Add(m.key, m.value, m.headers); err != nil {
				return run, err
			}
			run.messages++
		}
		frame := batch.Seal()
		runSize += len(frame)
		// Compress the frame if the topic asks for that.
		if smaller, ok := protocol.AppendAsOpened(nil, frame, facts.Items); ok {
			frame = smaller
		}
		if run.frames == nil {
			run.frames = frame
		} else {
			run.frames = append(run.frames, frame...)
		}
	}
	return run, nil
}

// frameLength returns how many of the messages at indexes the next frame takes, and their bytes.
func frameLength(indexes []int, messages []newMessage) (n, size int) {
	for _, index := range indexes {
		m := &messages[index]
		more := m.recordSize()
		if n > 0 && (size+more > maxFrameBytes || !m.sharesFrame(&messages[indexes[0]])) {
			break
		}
		n, size = n+1, size+more
	}
	return n, size
}

// framePrelude returns the prelude of a frame that starts with m. For a message with an ID whose partition was chosen
// here, it records the number of partitions, so that the broker can notice if the topic has grown since.
func (m *newMessage) framePrelude(facts native.TopicFacts) protocol.Prelude {
	p := m.prelude
	if m.lane != protocol.LaneNormal {
		p.Flags, p.Lane = p.Flags|protocol.FlagLane, m.lane
	}
	if m.id != "" && m.partition == nil {
		p.MarkIDs(facts.Partitions)
	} else if m.id != "" {
		p.MarkIDs(0)
	}
	return p
}
