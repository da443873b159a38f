package flows

import (
	"strings"

	"github.com/millrace-mq/millrace/broker/partition/flows/flowstate"
	"github.com/millrace-mq/millrace/broker/partition/jobs"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/storage"
)

// BeginEnding does what must precede the TXN record r, with which a job ends as e describes. A large result is appended
// in records of its own, and r then refers to those. A batch is refused if there is no memory for it. later is the
// bytes that the node has yet to store for earlier transactions, for which a full disk must keep room.
func (q *Queue) BeginEnding(job uint64, r *txn.Record, e *flow.Ending, later int64) error {
	var err error
	switch e.Kind {
	case flow.KindResult:
		err = q.appendResult(job, e, later)
		r.Flow = e.Encode()
	case flow.KindBatch:
		err = q.admitBatch(job, e.Callback)
	}
	return err
}

// errTooManyResults refuses a large result that arrives faster than pruning removes the old ones.
var errTooManyResults = &protocol.Error{Code: protocol.NoSpace, Detail: "results and the history of jobs take most of the disk, and the rest is kept for publishes",
	Hint: "retry when the broker has removed the oldest ones, or return a smaller result"}

// appendResult appends a job's large result as RESULT records, and replaces the result in e by their position. The TXN
// record that ends the job follows; if it never does, these records are never read. A result is refused while such
// records take most of the disk.
func (q *Queue) appendResult(job uint64, e *flow.Ending, later int64) error {
	if err := q.log.Unwritable(); err != nil {
		return err
	}
	if q.log.Storage.ReaderPressure() == storage.PressureCritical {
		return q.log.At(errTooManyResults)
	}
	run := flow.ResultRecords(job, e.Result)
	if run.Frames == 0 {
		return flow.Refusal("the result is empty; ack the job instead")
	}
	end, err := q.appender.AppendEnding(later, false, storage.Entry{Run: run})
	if err != nil {
		return err
	}
	e.ResultIndex, e.ResultBytes, e.Result = end.Index+1-uint64(run.Frames), uint32(len(e.Result)), ""
	return nil
}

// ApplyEnding tells the queue's table of batches that a job has ended with further steps, as the TXN record r says. A
// batch is opened. A successor is followed only if it stays in this partition, so that a batch which contains the job
// waits for the successor too. own is the part of the record's messages that is for this partition.
func (q *Queue) ApplyEnding(job uint64, r *txn.Record, e *flow.Ending, own txn.Output) {
	q.createTable()
	output := flowstate.Output{Source: txn.Source{Topic: r.Source, Partition: q.log.Number}, Serial: r.Serial}
	if txn.Addressed(own.Frames) && !flow.Delayed(own.Frames) { // the table is not told of other frames
		output.Messages = flow.Messages(own)
	}
	if e.Kind == flow.KindBatch {
		q.Batches.Start(job, output, e.Callback)
	} else if r.Outputs[e.Output].Target == own.Target {
		q.Batches.Continue(job, output)
	}
}

// NoteEnd tells the open batches how some jobs have ended, live or during replay.
func (q *Queue) NoteEnd(it *protocol.Settled) {
	q.Batches.Ended(it.Base, it.End())
	expired := it.Verb == protocol.SettledExpired
	switch {
	case it.Verb == protocol.SettledDead:
		q.Batches.Died(it.Base, it.End())
	// A callback was taken back to wait for redriven steps, so its batch owes it again.
	case expired && it.Reason == jobs.ReasonWithdrawn:
		q.Batches.Withdrawn(it.Base, it.End(), q.owner.Now())
	case expired && !strings.HasPrefix(it.Reason, jobwire.ReasonCancelled):
		q.Batches.Expired(it.Base, it.End())
	}
}
