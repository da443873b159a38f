package partition

import "github.com/millrace-mq/millrace/broker/memory/budget"

// What the partition's structures count against the memory budget, in bytes. A test compares these with the heap and
// with the formula in docs/operations/operations.md.
const (
	// PartitionMemory is an open partition with its log, and QueueMemory an idle queue in it.
	PartitionMemory = 12 << 10
	QueueMemory     = 3 << 10

	consumerMemory = 512  // of a queue, with its entry among the workers
	meterMemory    = 1280 // the past intervals of a queue that was active within activity.Window
)

// keptScratch is the size of the scratch buffers that maintenance leaves to a partition.
const keptScratch = 4 << 10

// measureSmallState tells the node's memory budget the size of the queues' fixed parts, their consumers, the job
// indexes and the open batches. These grow slowly, so they are measured together from time to time instead of at each
// change.
func (st *state) measureSmallState() {
	p := st.part
	queues, indexes := int64(0), st.tickets.Memory()+st.traces.Memory()+st.predecessors.memory()
	for _, q := range st.queues {
		queues += QueueMemory + consumerMemory*int64(len(q.consumers)+q.observers+q.meter.Workers.Absent)
		queues += progressMemory * int64(len(q.progress))
		queues += q.filter.Memory()
		if q.meter.HasPast() {
			queues += meterMemory
		}
		indexes += q.outcomeIndex.Memory() + q.flows.Batches.DeadStepMemory()
	}
	p.memory.Set(budget.Queues, queues)
	p.memory.Set(budget.JobIndexes, indexes+p.retention.Memory())
	p.memory.Set(budget.Partitions, PartitionMemory)
	st.transactions.ReportMemory(st.BatchMemory())
}

// releaseMemory frees what a peak of activity has left behind, and makes the job indexes coarser if they have outgrown
// the budget.
func (st *state) releaseMemory() {
	st.delays.ReleaseMemory(keptScratch)
	for _, scratch := range []*[]byte{&st.out, &st.body, &st.copies.Scratch} {
		if cap(*scratch) > keptScratch {
			*scratch = nil
		}
	}
	for _, q := range st.queues {
		if q.flows.Batches.Unused() && q.machine.Floor() == q.machine.End() {
			q.flows.DropTable()
		}
	}
	st.closeReader()
	st.frames = nil
	if st.part.memory.Overdrawn(budget.JobIndexes) {
		st.tickets.Coarsen()
		st.traces.Coarsen()
		for _, q := range st.queues {
			q.outcomeIndex.Coarsen()
		}
	}
	st.measureSmallState()
}
