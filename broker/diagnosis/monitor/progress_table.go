package monitor

import "github.com/millrace-mq/millrace/broker"

// progressTable is the progress of all groups as of one sample.
//
// The memory budget counts a group only in the partitions that know it. In each other partition of its topic, all such
// groups have read nothing, so they share one entry.
type progressTable struct {
	own       map[groupPartition]progress
	shared    map[topicPartition]progress
	firstSeen map[groupTopic]int64 // by Broker.Steady
}

type topicPartition struct {
	topic  uint64
	number uint32
}

type groupPartition struct {
	group string
	topicPartition
}

type groupTopic struct {
	group string
	topic uint64
}

// noGroup is a name that no partition knows, because it is invalid.
const noGroup = ""

func newProgressTable() progressTable {
	return progressTable{own: map[groupPartition]progress{}, shared: map[topicPartition]progress{}, firstSeen: map[groupTopic]int64{}}
}

func keyOf(p *broker.Partition) topicPartition { return topicPartition{p.Topic().ID(), p.Number()} }

// of returns the progress of a group in a partition, or the zero value if the sample has not seen it. A group that the
// partition does not know has no entry of its own, and gets the shared one, from the time when the group was first
// seen.
func (t progressTable) of(group string, p *broker.Partition) progress {
	key := keyOf(p)
	if own, ok := t.own[groupPartition{group, key}]; ok {
		return own
	}
	firstSeen, groupSeen := t.firstSeen[groupTopic{group, key.topic}]
	shared, partitionSeen := t.shared[key]
	if !groupSeen || !partitionSeen {
		return progress{}
	}
	return shared.since(firstSeen)
}

// noteGroup enters a group of a topic into the new table t. It keeps the time at which the previous table, before,
// first saw the group, or else uses now.
func (t progressTable) noteGroup(before progressTable, id groupTopic, now int64) {
	firstSeen, ok := before.firstSeen[id]
	if !ok {
		firstSeen = now
	}
	t.firstSeen[id] = firstSeen
}

// advance measures a group in a partition against the previous table, before, and returns its progress. It stores the
// result in the new table t if the partition knows the group, or did earlier. For a group that the partition does not
// know, it updates the entry that all such groups share.
func (t progressTable) advance(before progressTable, group string, p *broker.Partition, now int64) progress {
	key := keyOf(p)
	current := before.of(group, p).advanced(p, group, now)
	id, known := groupPartition{group, key}, p.Groups().Knows(group)
	_, hadOwn := before.own[id] // after its offset is deleted, a group's pause counts from the deletion
	if known || hadOwn {
		t.own[id] = current.rotated()
	}
	if _, entered := t.shared[key]; !known && !entered {
		t.shared[key] = before.shared[key].advanced(p, noGroup, now).rotated()
	}
	return current
}

func (m *Monitor) lastProgress() progressTable {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.progress
}
