// Package txnstate has the two state machines behind transactions: the RelayQueue of a source partition and the Marks
// of a target. It has no clock, lock or I/O. Package txn describes the protocol.
//
// A target keeps its own mark for each source, because the table of idempotent producers forgets idle ones. Checkpoints
// hold the pending messages, so that those do not hold back retention or compaction.
package txnstate

import (
	"bytes"
	"iter"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// An output is the frames that a transaction stores in one target partition, and is pending until that target has
// confirmed it. The serial numbers the transactions of the source partition. A session is one client's numbered
// sequence of transactions, by which a repeated request is recognized.

const (
	// MaxPending bounds the Bytes of one RelayQueue.
	MaxPending = 16 << 20
	// MaxSessions bounds the sessions that a RelayQueue remembers.
	MaxSessions = 1 << 16

	// outputOverhead is charged for each output, so that the bound on bytes also bounds targets and their goroutines.
	outputOverhead = 4 << 10
	// sessionMemory is how long a session is remembered at least.
	sessionMemory = 2 * txn.MaxRetry
	// keptSessions is the number of sessions up to which none is forgotten, however old.
	keptSessions = 256
)

// RelayQueue is the state of a source partition: the outputs that may not have reached their targets, and the last
// transaction of each session. It holds copies of the outputs, so it needs no record of the log.
//
// The zero value is empty. The owner enters each TXN and TXN_DONE record after appending it, and again on replay.
type RelayQueue struct {
	serial   uint64
	byTarget map[txn.Target][]txn.Parcel // oldest first; never empty
	open     map[uint64]int              // pending outputs by serial
	bytes    int64
	sessions map[uint64]session
	swept    int64 // when sessions were last forgotten, ns since 1970
	last     int64 // the time that the ages of the sessions refer to, likewise
}

// session is the last transaction of a session.
type session struct {
	sequence, serial uint64
	at               int64 // ns since 1970
}

// Used reports whether the partition has ever decided a transaction.
func (q *RelayQueue) Used() bool { return q.serial != 0 }

// Len is the number of transactions with a pending output.
func (q *RelayQueue) Len() int { return len(q.open) }

// Bytes is the Cost of all pending outputs.
func (q *RelayQueue) Bytes() int64 { return q.bytes }

// Sessions is the number of sessions that are remembered.
func (q *RelayQueue) Sessions() int { return len(q.sessions) }

// Pending reports whether a transaction has a pending output.
func (q *RelayQueue) Pending(serial uint64) bool { return q.open[serial] > 0 }

// Has reports whether a target has a pending output.
func (q *RelayQueue) Has(to txn.Target) bool { return len(q.byTarget[to]) > 0 }

// Serials returns the transactions with a pending output.
func (q *RelayQueue) Serials() []uint64 { return slices.Collect(maps.Keys(q.open)) }

// Ends reports whether a TXN_END record of a producer is on its way to a partition.
func (q *RelayQueue) Ends(producer txn.Producer, to txn.Target) bool {
	for _, p := range q.byTarget[to] {
		var end txn.End
		f := protocol.Frame(p.Frames)
		if f.Opcode() == protocol.ControlTxnEnd && end.Decode(f.Body()) == nil && end.Producer == producer {
			return true
		}
	}
	return false
}

// Commits returns the serials of the pending TXN_END records that commit a transaction of one of the producers.
func (q *RelayQueue) Commits(producerIDs ...uint64) (serials []uint64) {
	for _, parcels := range q.byTarget {
		for _, p := range parcels {
			var end txn.End
			f := protocol.Frame(p.Frames)
			commits := f.Opcode() == protocol.ControlTxnEnd && end.Decode(f.Body()) == nil && end.Commit
			if commits && slices.Contains(producerIDs, end.ID) {
				serials = append(serials, p.Serial)
			}
		}
	}
	slices.Sort(serials)
	return slices.Compact(serials)
}

// Targets yields the targets with a pending output.
func (q *RelayQueue) Targets() iter.Seq[txn.Target] { return maps.Keys(q.byTarget) }

// Cost is what outputs count toward MaxPending.
func Cost(outputs []txn.Output) (n int64) {
	for i := range outputs {
		n += int64(len(outputs[i].Frames)) + outputOverhead
	}
	return n
}

// Repeats returns the serial of the transaction that m repeats, or 0 if m is new.
//
// Errors: OutOfSequence if the session has gone on since.
func (q *RelayQueue) Repeats(m *txn.Request) (serial uint64, err error) {
	switch s, known := q.sessions[m.Session]; {
	case !known || m.Sequence > s.sequence:
		return 0, nil
	case m.Sequence == s.sequence:
		return s.serial, nil
	}
	return 0, &protocol.Error{Code: protocol.OutOfSequence, Detail: "the session has sent a later transaction"}
}

// NextSerial returns the serial for a new transaction. A serial is at least the time, so serials keep rising even after
// a repair has removed the source's records, and targets do not take new outputs for old ones.
func (q *RelayQueue) NextSerial(now int64) uint64 { return max(q.serial+1, uint64(max(now, 0))) }

// Admit checks that the relay queue has room for the transaction m, in bytes of pending outputs and in sessions, and
// returns the serial for it. An empty relay queue takes a transaction of any size, because waiting could not make more
// room.
//
// Errors: Throttled.
func (q *RelayQueue) Admit(m *txn.Request, now int64) (serial uint64, err error) {
	if total := q.bytes + Cost(m.Outputs); total > MaxPending && q.Len() > 0 {
		return 0, &protocol.Error{Code: protocol.Throttled, Detail: "bytes of the partition's transactions that have not reached their targets",
			Actual: uint64(total), Limit: MaxPending, Setting: "transaction_pending"}
	}
	q.sweep(now)
	if _, known := q.sessions[m.Session]; !known && m.Session != 0 && len(q.sessions) >= MaxSessions {
		return 0, &protocol.Error{Code: protocol.Throttled, Detail: "recent transaction sessions of the partition", Actual: MaxSessions + 1, Limit: MaxSessions,
			Setting: "transaction_sessions", Hint: "reuse producers instead of creating new ones"}
	}
	return q.NextSerial(now), nil
}

// sweep forgets the sessions that have been idle for so long that they can no longer repeat a transaction. It does so
// at most once a minute, and only if there are more than keptSessions. It first corrects their times for a jump of the
// clock.
func (q *RelayQueue) sweep(now int64) {
	q.followClock(now)
	if len(q.sessions) <= keptSessions || now >= q.swept && now-q.swept < int64(time.Minute) {
		return
	}
	q.swept = now
	maps.DeleteFunc(q.sessions, func(_ uint64, s session) bool { return now-s.at > int64(sessionMemory) })
}

// followClock moves the times of the sessions along with a jump of the clock, so that a jump ahead does not make them
// look idle and be forgotten while a repeat can still come. A long pause cannot be told from such a jump, so it ages
// them by MaxRetry at most, which sessionMemory has to spare.
func (q *RelayQueue) followClock(now int64) {
	step := now - q.last
	q.last = now
	if time.Duration(step).Abs() <= txn.MaxRetry {
		return
	}
	if step > 0 {
		step -= int64(txn.MaxRetry)
	}
	for id, s := range q.sessions {
		s.at += step
		q.sessions[id] = s
	}
}

// Add enters a TXN record that was appended at the given time: its outputs become pending for their targets, and it
// becomes the last transaction of its session.
func (q *RelayQueue) Add(r *txn.Record, at int64) {
	q.serial = r.Serial
	q.sweep(at)
	q.remember(r.Session, session{r.Sequence, r.Serial, at})
	for i := range r.Outputs {
		q.push(r.Outputs[i].Target, txn.Parcel{Serial: r.Serial, Frames: r.Outputs[i].Frames})
	}
}

// remember records the last transaction of a client's session, so that a repeat of it is recognized. The session 0 is
// none.
func (q *RelayQueue) remember(id uint64, s session) {
	if id == 0 {
		return
	}
	if q.sessions == nil {
		q.sessions = make(map[uint64]session)
	}
	q.sessions[id], q.last = s, max(q.last, s.at)
}

// push queues a copy of a transaction's output for its target.
func (q *RelayQueue) push(to txn.Target, p txn.Parcel) {
	if q.byTarget == nil {
		q.byTarget, q.open = make(map[txn.Target][]txn.Parcel), make(map[uint64]int)
	}
	q.byTarget[to] = append(q.byTarget[to], txn.Parcel{Serial: p.Serial, Frames: bytes.Clone(p.Frames)})
	q.open[p.Serial]++
	q.bytes += int64(len(p.Frames)) + outputOverhead
}

// Next returns the oldest pending outputs of a target, up to about MaxBytes. Their frames must not be modified.
func (q *RelayQueue) Next(to txn.Target) []txn.Parcel {
	parcels := q.byTarget[to]
	n, size := 0, 0
	for ; n < len(parcels) && size < txn.MaxBytes; n++ {
		size += len(parcels[n].Frames)
	}
	return slices.Clone(parcels[:n])
}

// Finish removes the pending outputs that a target has confirmed: those for d.Target up to the serial d.Serial.
func (q *RelayQueue) Finish(d txn.Done) {
	parcels := q.byTarget[d.Target]
	for ; len(parcels) > 0 && parcels[0].Serial <= d.Serial; parcels = parcels[1:] {
		serial := parcels[0].Serial
		if q.open[serial]--; q.open[serial] == 0 {
			delete(q.open, serial)
		}
		q.bytes -= int64(len(parcels[0].Frames)) + outputOverhead
		parcels[0] = txn.Parcel{}
	}
	if len(parcels) == 0 {
		delete(q.byTarget, d.Target)
	} else {
		q.byTarget[d.Target] = parcels
	}
}

// Replay enters a frame of the log of the topic with the id self. Outputs that another topic decided are left out: the
// log is then a restored copy, and relaying them under its id would repeat them.
func (q *RelayQueue) Replay(f protocol.Frame, self uint64) error {
	switch f.Opcode() {
	case protocol.ControlTxn:
		var r txn.Record
		if err := r.Decode(f.Body()); err != nil {
			return err
		}
		if r.Source != self {
			r.Outputs = nil
		}
		q.Add(&r, int64(f.Header().Timestamp()))
	case protocol.ControlTxnDone:
		return txn.DecodeDone(f.Body(), q.Finish)
	}
	return nil
}

// AppendSnapshot appends the checkpoint section of the partition of the topic with the id self, or nothing if it has
// never taken part in a transaction.
//
//	self u64 | serial u64 | count u32 | count × ( session u64 | sequence u64 | serial u64 | at i64 ) |
//	count u32 | count × ( target | count u32 | count × ( serial u64 | size u32 | frames ) ) |
//	count u32 | count × ( topic u64 | partition u32 | serial u64 | frames u32 )
func AppendSnapshot(dst []byte, self uint64, q *RelayQueue, m *Marks) []byte {
	if !q.Used() && m.Len() == 0 {
		return dst
	}
	dst = txn.AppendU32(txn.AppendU64(dst, self, q.serial), uint32(len(q.sessions)))
	for id, s := range q.sessions {
		dst = txn.AppendU64(dst, id, s.sequence, s.serial, uint64(s.at))
	}
	dst = txn.AppendU32(dst, uint32(len(q.byTarget)))
	for to, parcels := range q.byTarget {
		dst = txn.AppendParcels(txn.AppendTarget(dst, to), parcels)
	}
	dst = txn.AppendU32(dst, uint32(len(m.at)))
	for from, at := range m.at {
		dst = txn.AppendU32(txn.AppendU64(txn.AppendU32(txn.AppendU64(dst, from.Topic), from.Partition), at.serial), at.frames)
	}
	return dst
}

// Restore reads what AppendSnapshot appended. As Replay, it leaves out the outputs of another topic.
func Restore(src []byte, self uint64) (q RelayQueue, m Marks, err error) {
	r := protocol.FieldsOf(src)
	own := r.U64() == self
	q.serial = r.U64()
	for range r.Count(math.MaxInt32, 32) {
		q.remember(r.U64(), session{r.U64(), r.U64(), int64(r.U64())})
	}
	for range r.Count(math.MaxInt32, txn.MinTarget+4) {
		to := txn.ReadTarget(&r)
		for _, p := range txn.ReadParcels(&r) {
			if own {
				q.push(to, p)
			}
		}
	}
	for range r.Count(math.MaxInt32, 24) {
		m.set(txn.Source{Topic: r.U64(), Partition: r.U32()}, mark{r.U64(), r.U32()})
	}
	return q, m, r.Done("checkpoint of transactions")
}
