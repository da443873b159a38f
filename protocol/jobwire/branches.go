package jobwire

import "github.com/millrace-mq/millrace/protocol"

// MaxBranches is the number of links in a BranchesPage, so that the longest ones fit one response.
const MaxBranches = 100

// Branches asks for one level of a flow's tree. For a job, that is the parts and the callback of its batch, or one link
// without a position for each partition that has its successors. For such a link, it is those successors.
//
//wire:message name=JobBranches,label=JOB_BRANCHES
type Branches struct {
	Queue
	Offset uint64 // 2^64 − 1 with a ticket, or for a link without a position
	Ticket uint64 // 0 = none

	SourceTopic     uint64 // with the next two, from a link without a position
	SourcePartition uint32
	Serial          uint64

	From uint32 // next of the previous page; 0 = the first page
	Skim bool   // first follow redrives, and single successors in the partition
}

// Branches returns the request for what a link leads to.
func (l *Link) Branches() Branches {
	return Branches{Queue: l.Queue, Offset: l.Offset, Ticket: l.Ticket, SourceTopic: l.SourceTopic, SourcePartition: l.SourcePartition, Serial: l.Serial}
}

// BranchesPage leaves out the parts from which nothing can start any more. A link into another topic stands for all its
// queues, and names one only if the job's handle follows it.
//
//wire:message name=JobBranchesPage,label=JOB_BRANCHES reply
type BranchesPage struct {
	Offset uint64                // of the job that was reached, as in JobStatus; further pages must name it
	Ticket uint64                // likewise
	State  protocol.MessageState `wire:"means=message state"` // of that job; waiting while its batch runs

	Relaying   bool   // its successors are not all stored yet, so there are no links
	Successors uint32 // how many it has returned
	Next       uint32 // 0 = this is the last page
	Links      []Link `wire:"max=MaxBranches"` // at most 100
}
