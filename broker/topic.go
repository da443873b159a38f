package broker

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/partition/schema"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// Settings are the complete settings of a topic.
type Settings = catalog.Settings

// Topic is a named set of partitions with common settings.
//
// Ownership: safe for concurrent use. Settings and partitions change only through the broker.
type Topic struct {
	// immutable
	broker *Broker
	name   string
	id     uint64
	dir    string // below the data directory
	epochs uint32 // owner epochs of groups start above it

	restored *catalog.Restore // standalone; nil = it was not restored

	// atomic, published under the broker's admin lock
	settings atomic.Pointer[Settings]
	parts    atomic.Pointer[[]*Partition]

	grown atomic.Pointer[chan struct{}] // closed when partitions are added; nil = nobody has asked for it

	failedSearch atomic.Pointer[failedCall] // the last search for message IDs in all partitions; nil = it succeeded

	subs   subscriptions
	labels atomic.Pointer[settingrules.LabelTable] // published under the broker's admin lock
	schema atomic.Pointer[schema.Schema]           // likewise; nil = none

	origins        atomic.Pointer[[]string] // published under originWatch.mu
	relayMarked    atomic.Bool              // markRelaying has succeeded
	originsUnsaved bool                     // guarded by originWatch.mu: the TOPIC file lacks some origins

	made int // guarded by the broker's admin lock: partitions that TOPIC says were made

	// on a cluster's node only
	meta       atomic.Pointer[meta.Topic] // published under subs.mu
	letterEnds sync.Map                   // partition number → an offset at or before its end, for dead-letter marks
}

// Name is the topic's name.
func (t *Topic) Name() string { return t.name }

// ID is never reused: a topic that is deleted and created again gets another.
func (t *Topic) ID() uint64 { return t.id }

// Settings returns the current settings, which must not be modified.
func (t *Topic) Settings() *Settings { return t.settings.Load() }

// Partitions returns the partitions by number. The slice must not be modified.
func (t *Topic) Partitions() []*Partition { return *t.parts.Load() }

// Partition returns the partition of that number.
//
// Errors: ErrUnknownPartition; ErrUnavailable when its log could not be opened; protocol.NotLeader when another node of
// the cluster leads it.
func (t *Topic) Partition(number uint32) (*Partition, error) {
	parts := t.Partitions()
	if uint64(number) >= uint64(len(parts)) {
		if err := t.broker.catalog.sync(context.Background()); err != nil {
			return nil, err
		}
		parts = t.Partitions()
	}
	if uint64(number) >= uint64(len(parts)) {
		return nil, &code.PlaceError{Topic: t.name, Partition: int(number),
			Err: fmt.Errorf("%w: the topic has %d", code.ErrUnknownPartition, len(parts))}
	}
	return parts[number], parts[number].PartLog().Unavailable()
}

// Info describes the topic and its partitions.
func (t *Topic) Info() protocol.TopicInfo {
	info := protocol.TopicInfo{Name: t.name, ID: t.id, Settings: t.Settings().List()}
	for _, p := range t.Partitions() {
		info.Partitions = append(info.Partitions, p.PartLog().Info())
		for h := range p.Pins() {
			if len(info.Holds) < protocol.MaxHolds {
				info.Holds = append(info.Holds, h.PartitionHold)
			}
		}
		if p.PartLog().Unavailable() == nil {
			bytes, n := p.Log().Archived()
			info.Archived += uint32(n)
			info.ArchivedBytes += uint64(bytes)
		}
	}
	return info
}

// Summary returns the topic's entry in a list of topics.
func (t *Topic) Summary() protocol.TopicSummary {
	s := protocol.TopicSummary{Name: t.name, ID: t.id}
	for _, p := range t.Partitions() {
		i := p.PartLog().Info()
		s.Partitions++
		s.Bytes += i.Bytes
		s.Records += i.End - min(i.Start, i.End)
	}
	return s
}

// newPartitions makes partitions [from, to) without opening them.
func (t *Topic) newPartitions(from, to int) []*Partition {
	list := make([]*Partition, 0, to-from)
	for n := from; n < to; n++ {
		list = append(list, newPartition(t, uint32(n)))
	}
	return list
}

// saved returns the contents of the TOPIC file for the settings s. made is the number of partitions whose logs are
// known to exist.
func (t *Topic) saved(s *Settings, made int) *catalog.Topic {
	return &catalog.Topic{Name: t.name, ID: t.id, Made: made, Epochs: t.epochs, Origins: strings.Join(t.originList(), " "), Settings: *s,
		Labels: t.labelTable().Text(), Schemas: t.schemas().Text(), Restored: t.restored}
}

// save writes the TOPIC file.
//
// Durability: the file survives a power cut when it returns nil.
func (t *Topic) save(s *Settings, made int) error {
	if err := t.saved(s, made).Save(t.broker.store.FS(), t.dir); err != nil {
		return err
	}
	t.made = made
	return nil
}

// noteMade updates the TOPIC file if it counts fewer created partitions than have open logs. That happens after an
// interrupted creation, and in a directory of an earlier version that did not count them.
func (t *Topic) noteMade() {
	s := t.Settings()
	if t.made == s.Partitions {
		return
	}
	for _, p := range t.Partitions()[t.made:] {
		// A partition that could not be opened may never have been created, and must not be counted.
		if p.Log() == nil {
			return
		}
	}
	if err := t.save(s, s.Partitions); err != nil {
		t.broker.log.Warn("cannot write topic settings", "topic", t.name, "dir", t.dir, "error", err)
	}
}
