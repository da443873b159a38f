package partition

import (
	"fmt"

	"github.com/millrace-mq/millrace/storage"
)

// sectionTag identifies an optional section of a checkpoint. Tags are stored, so they are never reused.
type sectionTag uint8

const prioritiesSection sectionTag = 10

// section is state that a checkpoint holds only while a feature is in use.
type section struct {
	tag sectionTag

	// save appends the state, or nothing if there is none. state.mu and producers.mu are held.
	save func(dst []byte) []byte

	// restore reads what save appended, and must copy what it keeps. It is not called for an absent section. It runs
	// with state.mu held when the partition opens, and again in rebuildState.
	restore func(b []byte) error
}

// sections lists the optional sections in ascending order of their tags.
func (p *Partition) sections() []section {
	return []section{
		{tag: 1, save: p.ids.save, restore: p.ids.restore},

		// 2: transactions
		p.transactions.section(),

		// 3: recurring schedules
		{3, p.state.cron.appendSnapshot, p.state.cron.restore},

		// 4: paused subscriptions

		// 5: acknowledgements before the commit
		{5, p.leaderAcks.save, p.leaderAcks.restore},

		// 6: metadata of commits
		{6, p.commits.saveMetadata, p.commits.restoreMetadata},

		// 7: where the records of jobs are
		{7, p.saveJobIndexes, p.state.restoreJobIndexes},

		// 8: message IDs in chunks, in place of section 1
		{8, p.ids.saveChunked, func(b []byte) error { return p.ids.restoreChunked(b, p.chunkLoader()) }},

		// 9: delayed messages in chunks, in place of the book part
		{9, p.state.delays.saveChunked, func(b []byte) error { return p.state.delays.restoreChunked(b, p.chunkLoader(), p.rt.Now()) }},

		// 10: the priorities of all queues, which restorePriorities reads before the queues
		{prioritiesSection, p.state.savePriorities, func([]byte) error { return nil }},

		// 12: where the records of traces are
		{12, p.saveTraceIndex, p.state.restoreTraceIndex},

		// 13: recurring schedules in chunks, in place of section 3
		{13, p.state.cron.saveChunked, func(b []byte) error { return p.state.cron.restoreChunked(b, p.chunkLoader()) }},

		// 19: producers' transactions
		p.openTransactionsSection(),

		// 20: transactional IDs
		p.coordinatorSection(),

		// 24: open batches
		{24, p.state.saveBatches, p.state.restoreBatches},

		// 25: a failed search for transactions in the archive
		p.archiveSearchSection(),
	}
}

// storedSection is a section as a checkpoint holds it.
type storedSection struct {
	tag  sectionTag
	body []byte
}

// appendSections appends the sections that are not empty.
func appendSections(dst []byte, sections []section) []byte {
	for _, s := range sections {
		at := len(dst)
		if dst = AppendCheckpointPart(append(dst, uint8(s.tag)), s.save); len(dst) == at+5 {
			dst = dst[:at]
		}
	}
	return dst
}

// sections decodes the rest of a body: at least one section, none empty, in ascending order of their tags.
func (c *checkpointReader) sections() (list []storedSection) {
	for last := sectionTag(0); !c.bad && (len(c.b) > 0 || last == 0); {
		s := storedSection{tag: sectionTag(c.u8()), body: c.part()}
		c.bad = c.bad || s.tag <= last || len(s.body) == 0
		list, last = append(list, s), s.tag
	}
	return list
}

// restoreSections passes each stored section to its owner. Skipping an unknown one would lose state, so it is an error.
func restoreSections(stored []storedSection, sections []section) error {
	for _, s := range stored {
		for len(sections) > 0 && sections[0].tag < s.tag {
			sections = sections[1:]
		}
		if len(sections) == 0 || sections[0].tag != s.tag {
			return fmt.Errorf("%w: %w: unknown section %d", storage.ErrNewer, ErrCheckpointFormat, s.tag)
		}
		if err := sections[0].restore(s.body); err != nil {
			return fmt.Errorf("section %d: %w", s.tag, err)
		}
	}
	return nil
}
