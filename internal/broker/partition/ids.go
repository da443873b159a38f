package partition

import (
	"fmt"
	"math"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/broker/idtable"
	"github.com/millrace-mq/millrace/protocol"
)

// messageIDs is the IDs of the messages that were appended within the topic's id_window. The frames hold the IDs
// themselves, so a crash or a failover keeps both a message and its ID, or neither.
//
// Ownership: guarded by state.mu.
type messageIDs struct {
	table    idtable.Table // its times are those of the steady clock, so setting the wall clock expires nothing
	restored bool          // the partition is open; the table is never ahead of the log, so a rebuild leaves it alone

	size atomic.Int64 // table.Len(), so that metrics do not wait for a slow append
}

func (m *messageIDs) publish() { m.size.Store(int64(m.table.Len())) }

// expireIDs forgets the IDs whose window has passed, and returns the steady time. state.mu is held.
func (p *Partition) expireIDs() (now int64) {
	now = p.rt.Clock.Steady()
	p.ids.table.Expire(now - int64(p.topic.Settings().IDWindow))
	p.ids.publish()
	return now
}

// RememberedIDs is the number of message IDs that the partition holds.
func (p *Partition) RememberedIDs() int { return int(p.ids.size.Load()) }

// saveIDs appends the checkpoint section, with wall-clock times. A clock that was set back does not make the IDs
// look older to the next reader.
func (p *Partition) saveIDs(dst []byte) []byte {
	if p.ids.table.Len() == 0 {
		return dst
	}
	now := p.expireIDs()
	return p.ids.table.AppendSnapshot(dst, max(p.rt.Time.Latest(), p.rt.Time.Reference())-now)
}

// restoreIDs reads the checkpoint section.
func (p *Partition) restoreIDs(b []byte) error {
	if p.ids.restored {
		return nil
	}
	return idtable.ReadSnapshot(b, p.idRecaller())
}

// idRecaller returns a function that enters a stored message, given its wall-clock time, unless its window has passed.
// A forward jump of the clock does not count as age. By an unconfirmed clock the age is unknown, so the window restarts.
func (p *Partition) idRecaller() func(idtable.Fingerprint, idtable.Position, int64) {
	var wall int64
	if c := p.rt.Time; !c.Unconfirmed() {
		wall = min(c.Now(), c.Reference())
	}
	steady, window := p.rt.Clock.Steady(), int64(p.topic.Settings().IDWindow)
	return func(f idtable.Fingerprint, position idtable.Position, at int64) {
		if age := max(0, wall-at); age < window {
			p.ids.table.Put(f, position, steady-age)
		}
	}
}

// replayIDs enters the IDs in a frame of the log. A delayed message counts from its first SCHEDULE record.
func (p *Partition) replayIDs(f protocol.Frame) {
	messages, delayed := f, f.Opcode() == protocol.ControlSchedule
	if delayed {
		var err error
		if messages, err = protocol.Scheduled(f); err != nil {
			return // reported when it is due
		}
	}
	if !messages.HasIDs() || f.Prelude().Flags&protocol.FlagTicket != 0 {
		return
	}
	put, at := p.idRecaller(), int64(min(f.Header().Timestamp(), math.MaxInt64))
	for it := protocol.Records(messages); it.Next(); {
		position := idtable.Position(it.Record.Offset)
		if delayed {
			position = idtable.Ticket | idtable.Position(f.Index())
		}
		put(fingerprint(&it.Record), position, at)
	}
	p.producers.dirty = true
}

// fingerprint leaves out the headers, because tracing and retry counters change them from one attempt to the next.
func fingerprint(r *protocol.Record) idtable.Fingerprint {
	_, id, _, _ := r.Headers.Next()
	return idtable.FingerprintOf(id, r.Key, r.Value)
}

// CheckRerouting refuses if the partition holds IDs that are younger than window. After a topic has gained
// partitions, their repeats would go to another partition and be stored again.
func (p *Partition) CheckRerouting(window time.Duration) error {
	p.state.mu.Lock()
	defer p.state.mu.Unlock()
	t := &p.ids.table
	if t.Len() == 0 {
		return nil
	}
	left := min(window, p.topic.Settings().IDWindow) - time.Duration(max(0, p.rt.Clock.Steady()-t.Newest()))
	if left <= 0 {
		return nil
	}
	return &protocol.Error{Code: protocol.BadRequest, Setting: "id_window",
		Detail: fmt.Sprintf("topic %s cannot gain partitions while it remembers message IDs, because their repeats would go to other partitions", p.topic.Name()),
		Hint: fmt.Sprintf("stop publishing with IDs and wait %v; or accept duplicates by setting id_window=0 in the same request, and restore it afterwards",
			left.Truncate(time.Second)+time.Second)}
}
