package partition

import "github.com/millrace-mq/millrace/internal/broker/partition/checkpoint"

// sections lists the optional sections in ascending order of their tags.
func (p *Partition) sections() []checkpoint.Section {
	return []checkpoint.Section{
		{Tag: 1, Save: p.state.ids.Save, Restore: p.state.ids.Restore},

		// 2: transactions
		p.state.transactions.Section(),

		// 3: recurring schedules
		{Tag: 3, Save: p.state.cron.AppendSnapshot, Restore: p.state.cron.Restore},

		// 4: paused subscriptions

		// 5: acknowledgements before the commit
		{Tag: 5, Save: func(dst []byte) []byte { return p.leaderAcks.Save(dst, &p.state.leaderAcks) }, Restore: p.state.leaderAcks.Restore},

		// 6: metadata of commits
		{Tag: 6, Save: p.groups.SaveMetadata, Restore: p.groups.RestoreMetadata},

		// 7: where the records of jobs are
		{Tag: 7, Save: p.state.saveJobIndexes, Restore: p.state.restoreJobIndexes},

		// 8: message IDs in chunks, in place of section 1
		{Tag: 8, Save: p.state.ids.SaveChunked, Restore: func(b []byte) error { return p.state.ids.RestoreChunked(b, p.state.loaderOfChunks()) }},

		// 9: delayed messages in chunks, in place of the book part
		{Tag: 9, Save: p.state.delays.SaveChunked, Restore: func(b []byte) error { return p.state.delays.RestoreChunked(b, p.state.loaderOfChunks(), p.rt.Now()) }},

		// 10: the priorities of all queues, which restorePriorities reads before the queues
		{Tag: prioritiesSection, Save: p.state.savePriorities, Restore: func([]byte) error { return nil }},

		// 12: where the records of traces are
		{Tag: 12, Save: p.state.saveTraceIndex, Restore: p.state.restoreTraceIndex},

		// 13: recurring schedules in chunks, in place of section 3
		{Tag: 13, Save: p.state.cron.SaveChunked, Restore: func(b []byte) error { return p.state.cron.RestoreChunked(b, p.state.loaderOfChunks()) }},

		// 19: producers' transactions
		p.tracker.Section(&p.groups),

		// 20: transactional IDs
		p.state.coordinator.Section(),

		// 24: open batches
		{Tag: 24, Save: p.state.saveBatches, Restore: p.state.restoreBatches},

		// 25: a failed search for transactions in the archive
		p.tracker.ArchiveSection(&p.groups),
	}
}

const prioritiesSection checkpoint.Tag = 10
