// Package appender is the only way into a partition's log. It chooses the disk space, counts what was appended, requests
// checkpoints and reports failures, so that no feature can forget one of these:
//
//	end, err := a.Append(appender.State, true, storage.Entry{Run: records})
//
// It takes no lock. The caller holds the one that orders its records.
package appender

import (
	"sync/atomic"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/metrics"
	"github.com/millrace-mq/millrace/broker/partition/env"
	"github.com/millrace-mq/millrace/broker/partition/log/partlog"
	"github.com/millrace-mq/millrace/internal/invariants"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/storage"
)

// TakeoverBytes bounds what a new leader replays: a checkpoint is requested as soon as this much was appended since the
// last one.
const TakeoverBytes = 64 << 20

// Appender appends to the log of one partition. It is safe for concurrent use after Start.
type Appender struct {
	// immutable after Start
	Flow              *metrics.Flow // the partition's counters
	log               *partlog.Log
	writer            clusterapi.Writer
	disk              *DiskHealth
	requestCheckpoint func()

	appended     atomic.Uint64 // bytes since the partition was opened
	checkpointed atomic.Uint64 // appended when a checkpoint was last saved or requested
}

// New returns the Appender of a log. requestCheckpoint must not block.
func New(log *partlog.Log, disk *DiskHealth, requestCheckpoint func()) *Appender {
	return &Appender{Flow: new(metrics.Flow), log: log, disk: disk, requestCheckpoint: requestCheckpoint}
}

// Start gives the Appender its Writer, before the first append.
func (a *Appender) Start(w clusterapi.Writer) { a.writer = w }

// Append appends the entries, all or none, and sets the Base of each. kind decides whether a full disk refuses them and
// how they are counted. With sync the flush starts at once. Waking readers is left to the caller, and errors already
// name the partition.
func (a *Appender) Append(kind Kind, sync bool, entries ...storage.Entry) (storage.End, error) {
	return a.append(request{kind: kind, sync: sync}, entries)
}

// Stage appends published messages like Append, but may leave them in the log's buffer, so that several publishes share
// one system call. The caller calls storage.Log.WriteStaged before it acknowledges them.
func (a *Appender) Stage(sync bool, entries ...storage.Entry) (storage.End, error) {
	return a.append(request{kind: Messages, sync: sync, staged: true}, entries)
}

// AppendEnding appends the result or the transaction that ends a job. That finishes accepted work, so it may use a part
// of a full disk's reserve. later is the number of bytes that the broker will then have to append too, such as the
// job's successors, and the disk must have room for those as well.
func (a *Appender) AppendEnding(later int64, sync bool, entries ...storage.Entry) (storage.End, error) {
	return a.append(request{kind: ending, sync: sync, later: later}, entries)
}

// request is the options of one append.
type request struct {
	kind         Kind
	sync, staged bool
	later        int64
}

// append writes the entries and counts them. On a full disk, an append that finishes accepted work first claims a part
// of the reserve; see rule.finishing.
func (a *Appender) append(r request, entries []storage.Entry) (storage.End, error) {
	if invariants.Enabled() {
		checkKind(r.kind, entries)
	}
	var bytes uint64
	for i := range entries {
		bytes += uint64(len(entries[i].Run.Bytes))
	}
	reserve := rules[r.kind].reserve
	if rules[r.kind].finishing && a.DiskFull() {
		release, err := a.claimFinishing(int64(bytes) + r.later)
		if err != nil {
			return storage.End{}, a.reportFailure(err)
		}
		defer release()
		reserve = true
	}
	end, err := a.write(r, reserve, entries)
	if err != nil {
		return storage.End{}, a.reportFailure(err)
	}
	a.CountReplay(bytes)
	a.countMessages(r.kind, bytes, entries)
	if !reserve { // room in the reserve says nothing about publishes
		a.reportSuccess()
	}
	return end, nil
}

// write hands the entries to the Writer, which is the log itself or its Raft group. With reserve the write may use the
// disk space that is kept from publishes. Only a standalone log can leave a staged write in its buffer. A sample of the
// appends is timed for metrics, because reading the clock for each would be too slow.
func (a *Appender) write(r request, reserve bool, entries []storage.Entry) (end storage.End, err error) {
	node := a.log.Node
	timed := rules[r.kind].timed && node.Meters != nil && node.Counts.Appends.Load()%env.TimedOneOf == 0
	var began int64
	if timed {
		began = node.Now()
	}
	switch log, canStage := a.writer.(standalone); {
	case r.staged && canStage:
		end, err = log.Stage(entries, r.sync)
	case reserve:
		end, err = a.writer.AppendMixed(entries, r.sync)
	default:
		end, err = a.writer.Append(entries, r.sync)
	}
	if timed {
		node.Meters.Append.Observe(node.Now() - began)
		for i := range entries {
			node.Meters.Appended(&entries[i].Run)
		}
	}
	return end, err
}

// countMessages adds an append to the traffic metrics of the node and the partition. The metrics are about messages, so
// appends of control records are left out, and so are the control records that accompany a transaction's messages.
func (a *Appender) countMessages(kind Kind, bytes uint64, entries []storage.Entry) {
	if !rules[kind].messages && kind != Delayed {
		return
	}
	counts := &a.log.Node.Counts
	counts.Bytes.Add(bytes)
	a.Flow.Bytes.Add(bytes)
	if kind == Delayed { // its messages count when they are due
		return
	}
	var frames, messages uint64
	for i := range entries {
		run := &entries[i].Run
		messages += run.Records
		frames += uint64(run.Frames)
		if kind == Outputs {
			frames -= controlRecords(run.Bytes)
		}
	}
	counts.Appends.Add(1)
	counts.Frames.Add(frames)
	counts.Records.Add(messages)
	a.Flow.Batches.Add(frames)
	a.Flow.Records.Add(messages)
}

// controlRecords counts the frames that are the broker's own records rather than messages.
func controlRecords(frames []byte) (n uint64) {
	for len(frames) > 0 {
		var f protocol.Frame
		f, frames = txn.CutFrame(frames)
		if f.Opcode() != protocol.ControlNone {
			n++
		}
	}
	return n
}

// CountReplay adds to the bytes that a restart or a new leader would have to replay. Once TakeoverBytes have gathered
// since the last checkpoint, it requests another without waiting for periodic maintenance. Appends call it themselves;
// other callers use it for work that recovery would have to repeat.
func (a *Appender) CountReplay(bytes uint64) {
	total := a.appended.Add(bytes)
	if total >= a.checkpointed.Load()+uint64(a.log.Node.Scaled(TakeoverBytes)) {
		a.checkpointed.Store(total)
		a.requestCheckpoint()
	}
}

// Appended is the sum of the bytes that CountReplay has counted.
func (a *Appender) Appended() uint64 { return a.appended.Load() }

// Checkpointed records that a checkpoint covers the log up to a value of Appended.
func (a *Appender) Checkpointed(appended uint64) { a.checkpointed.Store(appended) }
