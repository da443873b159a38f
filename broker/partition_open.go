package broker

import (
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strconv"

	"github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/broker/partition/checkpoint"
	"github.com/millrace-mq/millrace/broker/partition/filters"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/manifest"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// newPartition returns partition n of t, not yet opened.
func newPartition(t *Topic, n uint32) *Partition {
	p := &Partition{topic: t, number: n, dir: path.Join(t.dir, strconv.Itoa(int(n)))}
	p.newCore()
	return p
}

// newCore gives p an empty core, which holds all of its state.
func (p *Partition) newCore() {
	p.Core = partition.New(p.topic.broker.rt, topicHooks{p.topic}, p.number, p.topic.epochs)
}

// open opens and recovers the log of a standalone partition, and rebuilds its state. If a checkpoint turns out to be
// unusable, it starts again with an empty core. Finally it makes the owner epochs of groups start above those of
// earlier topics with this name, so that their members cannot commit here.
func (p *Partition) open(store *storage.Store, s *Settings) error {
	log, report, err := store.OpenLog(p.dir, p.PartLog().LogOptions(s))
	if err != nil {
		return err
	}
	p.topic.broker.reportRecovery(p, &report)
	if err = p.Open(log, s); errors.Is(err, checkpoint.ErrFellBack) {
		p.newCore()
		return p.open(store, s)
	}
	if err == nil {
		p.Groups().FenceOwners(p.topic.epochs)
	}
	return err
}

// reopen opens the log of a partition that the TOPIC file names. If the partition was created earlier, its files must
// still be there: an empty log would hide the loss and assign the same offsets twice.
func (p *Partition) reopen(store *storage.Store, s *Settings) error {
	if _, err := store.FS().Stat(path.Join(p.dir, manifest.Name)); err != nil && int(p.number) < p.topic.made {
		list, err := store.FS().ReadDir(p.dir)
		switch {
		case errors.Is(err, fs.ErrNotExist):
			return fmt.Errorf("directory %s is gone, and its records with it; restore it, or accept the loss with millrace repair: %w", p.dir, fs.ErrNotExist)
		case err != nil:
			return err
		case !slices.ContainsFunc(list, partOfLog):
			return fmt.Errorf("directory %s is empty of log files, its records are gone; restore it, or accept the loss with millrace repair: %w", p.dir, fs.ErrNotExist)
		}
	}
	return p.open(store, s)
}

// partOfLog reports whether a file is evidence that a log exists: a manifest or a segment.
func partOfLog(e vfs.Entry) bool {
	return e.Name == manifest.Name || e.Name == manifest.Name+".prev" || path.Ext(e.Name) == ".wal"
}

// topicHooks implements partition.Topic. Only partitions call these methods.
type topicHooks struct{ *Topic }

func (t topicHooks) HasSubscriptions() bool { return t.subs.count.Load() > 0 }

// Wants reports whether any queue of the topic would take a message with these headers.
func (t topicHooks) Wants(headers protocol.Headers) (wanted bool) {
	t.subs.byGen.Range(func(_, s any) bool {
		pattern := s.(*subscription).pattern.Load()
		wanted = pattern == nil || filters.Accepts(pattern, headers)
		return !wanted
	})
	return wanted
}

// FilterHeaders returns the sorted names of the headers that the filters of the topic's queues read.
func (t topicHooks) FilterHeaders() (names []string) {
	for _, s := range t.subs.byGen.Range {
		if pattern := s.(*subscription).pattern.Load(); pattern != nil {
			names = append(names, pattern.Header)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

func (t topicHooks) PartitionCount() uint32 { return uint32(len(t.Partitions())) }

// SubscriptionName returns the name of the queue with that generation, or "" if it was removed.
func (t topicHooks) SubscriptionName(generation uint32) string {
	if s := t.subscriptionOf(generation); s != nil {
		return s.name
	}
	return ""
}

// ShareMark returns the label that marks a queue as a Kafka share group, or "".
func (t topicHooks) ShareMark(generation uint32) string {
	if s := t.subscriptionOf(generation); s != nil {
		return t.labelTable()[s.labelKey()][settingrules.ShareGroup]
	}
	return ""
}

// SubscriptionUsed restarts the time after which a queue without consumers is removed.
func (t topicHooks) SubscriptionUsed(generation uint32) {
	if s := t.subscriptionOf(generation); s != nil {
		s.used.Store(t.broker.Steady())
	}
}
