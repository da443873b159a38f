package partition

import (
	"cmp"
	"errors"
	"hash/maphash"
	"slices"

	"github.com/millrace-mq/millrace/broker/partition/flows"
	"github.com/millrace-mq/millrace/broker/partition/log/logread"
	"github.com/millrace-mq/millrace/broker/queue"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/storage"
)

// A replay leaves out the jobs that were cancelled, and the redriven copies of jobs that it delivers itself. Only the log
// knows those, so a rewound queue leases nothing until a search has found them. They are then taken out by the records
// of a withdrawal, so that recovery needs no search to reach the same state.

// maxDeadContents bounds the dead jobs that a search remembers. The copies of further ones are replayed too.
const maxDeadContents = 1 << 18

// leftOutSearch reads a queue's records from before its rewind. It is not stored, so recovery starts it again.
//
// Ownership: the loop of RunBackfills, without a lock.
type leftOutSearch struct {
	generation  uint32
	name        string
	replayed    uint64 // the first offset of the replay
	after, last uint64 // the frames with indexes in (after, last] are still to be read

	dead  map[uint64]int // by contentHash: how many replayed jobs have died, and have had no copy since
	found flow.Ranges    // in any order; they may overlap
}

// startLeftOutSearch begins the search if the queue has finished jobs to replay, and any of them may be left out.
func (q *queueState) startLeftOutSearch() {
	q.leftOutSearch, q.leftOut = nil, nil
	first, replays := q.nextRepeat(0)
	mayFindAny := q.machine.Withdrawals().Cancelled > 0 || q.machine.Counts().Dead > 0
	if !replays || !mayFindAny {
		return
	}
	next, _, err := q.state.IndexOf(min(first, q.rewinds.replayed))
	if err != nil { // removed or damaged, so the whole log is read
		next = 1
	}
	q.leftOutSearch = &leftOutSearch{generation: q.generation, name: q.spec.Name, replayed: q.rewinds.replayed,
		after: next - 1, last: q.rewinds.began, dead: make(map[uint64]int)}
	q.part.rt.backfills.Put(q.part)
}

// stepLeftOutSearches advances the search of each queue that has one, and reports whether any had.
func (p *Core) stepLeftOutSearches() (more bool, err error) {
	st, err := p.openAvailable()
	if err != nil {
		return true, err
	}
	searches := make(map[*queueHandle]*leftOutSearch)
	for _, q := range st.queues {
		if q.leftOutSearch != nil {
			searches[&q.queueHandle] = q.leftOutSearch
		}
	}
	st.Unlock()
	for h, s := range searches {
		failure := s.step(p.log, p.rt.Scaled(backfillStepBytes))
		if failure == nil && s.after >= s.last {
			failure = h.endLeftOutSearch(s)
		}
		err = cmp.Or(err, failure)
	}
	return len(searches) > 0, err
}

// step reads about that many bytes of the log. After an error it can be repeated.
func (s *leftOutSearch) step(log *storage.Log, bytes int64) error {
	messages := logread.Cursor{Reader: log.FrameReader()}
	defer messages.Reader.Close()
	err := log.Replay(s.after, func(f protocol.Frame) error {
		if f.Index() > s.last {
			s.after = s.last
			return logread.ErrSearchEnded
		}
		s.examine(f, &messages)
		s.after = f.Index()
		bytes -= int64(len(f))
		if bytes <= int64(messages.Bytes) {
			return logread.ErrSearchEnded
		}
		return nil
	})
	switch {
	case errors.Is(err, logread.ErrSearchEnded):
		return nil
	case err == nil: // the log has no further record
		s.after = s.last
	}
	return err
}

// examine notes what a control record or a marked frame says about the queue's jobs.
func (s *leftOutSearch) examine(f protocol.Frame, messages *logread.Cursor) {
	switch f.Opcode() {
	case protocol.ControlNone:
		s.findCopies(f)
	case protocol.ControlBatchCancel: // of a job that had died, or had returned a batch
		var c flow.Cancellation
		if c.Decode(f.Body()) == nil && c.Generation == s.generation && !flows.CancelledByPurge(&c) {
			s.leaveOut(c.Layout.Parent, c.Layout.Parent+1)
		}
	case protocol.ControlSettle:
		var r protocol.SettleRecord
		if r.Decode(f.Body()) != nil || r.Generation != s.generation {
			return
		}
		for i := range r.Items {
			if it := &r.Items[i]; queue.CauseOf(it) == queue.CauseCancelled {
				s.leaveOut(it.Base, it.End())
			} else if it.Verb == protocol.SettledDying {
				s.noteDead(max(it.Base, s.replayed), it.End(), messages)
			}
		}
	}
}

func (s *leftOutSearch) leaveOut(base, end uint64) {
	s.found = s.found.Add(flow.Range{Base: base, End: end})
}

// noteDead remembers the contents of the dead jobs [base, end), because a copy does not name its original. The copy of a
// job that cannot be read is replayed.
func (s *leftOutSearch) noteDead(base, end uint64, messages *logread.Cursor) {
	for offset := base; offset < end && len(s.dead) < maxDeadContents; offset++ {
		if record := messages.At(offset); record.Span > 0 {
			s.dead[contentHash(&record)]++
		}
	}
}

// findCopies leaves out the messages of a frame that were redriven to the queue, and equal a dead job that is replayed.
func (s *leftOutSearch) findCopies(f protocol.Frame) {
	prelude := f.Prelude()
	to, addressed := prelude.RedrivenTo()
	if isRedriven := addressed && to == s.generation || prelude.Names(s.name); !isRedriven {
		return
	}
	for it := protocol.Records(f); it.Next(); {
		hash := contentHash(&it.Record)
		if s.dead[hash] == 0 {
			continue
		}
		s.dead[hash]--
		if s.dead[hash] == 0 {
			delete(s.dead, hash)
		}
		s.leaveOut(it.Record.Offset, it.Record.Offset+1)
	}
}

// contentHash is the same for a job and its redriven copy, unless the copy was edited.
func contentHash(r *protocol.Record) uint64 {
	return maphash.Comparable(keySeed, [2]uint64{maphash.Bytes(keySeed, r.Key), maphash.Bytes(keySeed, r.Value)})
}

// endLeftOutSearch gives the queue the result of a search, unless a rewind or a rebuild has replaced that search.
func (h *queueHandle) endLeftOutSearch(s *leftOutSearch) error {
	slices.SortFunc(s.found, func(a, b flow.Range) int { return cmp.Compare(a.Base, b.Base) })
	st, err := h.part.openAvailableForChange()
	if err != nil {
		return err
	}
	q := h.locked.In(st)
	if q.removed || q.leftOutSearch != s {
		st.Unlock()
		return nil
	}
	q.leftOutSearch, q.leftOut = nil, s.found
	q.withdrawLeftOut()
	_, ready, err := st.appendSettled(q)
	st.unlock(q)
	q.refresh(ready)
	return err
}

// withdrawLeftOut takes the jobs that the search has found out of the replay, as far as the queue has reached them. It
// precedes each lease, and leaves its records in state.out.
func (q *queueState) withdrawLeftOut() {
	// The record would also call off a later rewind, which has a search of its own.
	if q.rewinds.waits {
		return
	}
	st := q.state
	for len(q.leftOut) > 0 && q.leftOut[0].Base < q.machine.End() {
		next := &q.leftOut[0]
		r := protocol.RewindRecord{Generation: q.generation, From: next.Base, End: min(next.End, q.machine.End()), At: uint64(st.now)}
		if q.machine.WaitingRepeats(r.From, r.End) > 0 {
			st.encodeDecisions() // earlier decisions come first in the log
			st.addRecord(protocol.ControlRewind, nil, r.AppendTo(st.body[:0]))
			q.withdrawRepeats(&r)
		}
		next.Base = r.End
		if next.Base == next.End {
			q.leftOut = q.leftOut[1:]
		}
	}
}
