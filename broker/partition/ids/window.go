// Package ids removes the repeats of messages that have IDs. A Window is part of a partition's locked state.
//
// Only frames with the producer ID 0 and the epoch 65535 have their IDs checked. Dead letters, redrives and replays
// copy headers into other frames, so they are never taken for repeats.
//
// The table holds 96 bits of an ID's hash, and 32 bits of the hash of the key, value and headers. Tracing headers are
// left out, because they differ between attempts. Every other header counts, since a false conflict is reported,
// whereas a false duplicate is a silent loss.
package ids

import (
	"fmt"
	"math"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/broker/memory/budget"
	"github.com/millrace-mq/millrace/broker/partition/env"
	"github.com/millrace-mq/millrace/broker/partition/ids/idstate"
	"github.com/millrace-mq/millrace/broker/partition/producers/producerstate"
	"github.com/millrace-mq/millrace/protocol"
)

// Window is the IDs of the messages that were appended within the topic's id_window. The frames hold the IDs
// themselves, so a crash or a failover keeps both a message and its ID, or neither.
type Window struct {
	*env.Scope
	Table    idstate.Table     // its times are those of the steady clock, so setting the wall clock expires nothing
	chunks   []idChunk         // hold the oldest part of Table
	settings *catalog.Settings // those of the last expiry, so that Offer takes id_window and max_ids from one version
	restored bool              // the partition is open; the table is never ahead of the log, so a rebuild leaves it alone

	shared *Shared
}

// IDMemory is what the budget must have to admit one ID, in bytes. The table reports its exact size.
const IDMemory = 35

// Shared is the part of a Window that is used without the lock.
type Shared struct {
	Size   atomic.Int64 // follows Table.Len
	claims claims

	// ConfirmedGrowth is the topic's GrownAt once the leadership was confirmed after Settled. The table then has every ID
	// that another partition can ask for.
	ConfirmedGrowth atomic.Int64
	// CaughtUp is set once this leader has learned how many partitions the topic has.
	CaughtUp atomic.Bool
}

// New returns an empty Window that keeps shared up to date.
func New(scope *env.Scope, shared *Shared) *Window { return &Window{Scope: scope, shared: shared} }

// EndRestore is called when the partition has been opened. From then on the table ignores checkpoints, which are read
// again only to rebuild the queues. It also reports the size of the restored table.
func (m *Window) EndRestore() {
	m.restored = true
	m.publish()
}

// FreeKey is the key of a CANCEL record that also frees the IDs of its messages.
const FreeKey = "free"

// publish reports the table's size after a change: to the counter that metrics read without the lock, and to the memory
// budget.
func (m *Window) publish() {
	m.shared.Size.Store(int64(m.Table.Len()))
	m.Memory.Set(budget.IDs, m.Table.Bytes())
}

// ExpiryStep is how many IDs are forgotten in one hold of the state's lock. Any number can be due after id_window was shortened.
const ExpiryStep = 16 << 10

// ExpireSome forgets up to ExpiryStep IDs whose window has passed, and reports whether more are left.
func (m *Window) ExpireSome() (more bool) {
	m.settings = m.Topic.Settings()
	more = m.Table.ExpireSome(m.Node.Clock.Steady()-int64(m.settings.IDWindow), ExpiryStep)
	m.publish()
	return more
}

// Offer finds out which messages of r are duplicates, and provisionally enters the IDs of the others. It refuses the
// run if those would exceed max_ids or the memory budget. In a topic without an id_window, every message is new. The
// caller has removed the expired IDs, and after a success calls Commit or Table.Rollback.
func (m *Window) Offer(r *Run, delayed bool) error {
	s := m.settings
	r.fresh = len(r.records)
	if s.IDWindow <= 0 {
		return nil
	}
	if r.offerTo(&m.Table, delayed, s.IDLimit()) {
		err := m.Memory.Admit(budget.IDs, m.neededFor(r.fresh))
		if err != nil {
			m.Table.Rollback()
		}
		return err
	}
	m.Table.Rollback()
	m.Node.Counts.IDRefusals.Add(1)
	hint := "raise max_ids or " + budget.ShortenIDWindow
	if m.Table.Len() > 0 {
		left := max(0, s.IDWindow-time.Duration(m.Node.Clock.Steady()-m.Table.Oldest()))
		hint += fmt.Sprintf("; the oldest ID expires within %v", left.Truncate(time.Second)+time.Second)
	}
	return &protocol.Error{Code: protocol.Quota, Detail: "message IDs of the partition within id_window",
		Actual: uint64(max(s.MaxIDs, m.Table.Len())) + 1, Limit: uint64(s.MaxIDs), Setting: "max_ids", Hint: hint}
}

// largeTable is the size in bytes from which a table leaves room for the topic's other state.
const largeTable = 32 << 20

// neededFor returns the room that the budget must have to admit new IDs. A table that has grown beyond largeTable also
// needs a quarter of that excess to stay free. Otherwise a fast publisher would fill the budget, and the topic's queues
// would have to suspend their priorities and their rules for keys.
func (m *Window) neededFor(ids int) int64 {
	if ids == 0 {
		return 0
	}
	return int64(ids)*IDMemory + max(0, m.Table.Bytes()-largeTable)/4
}

// Commit makes the IDs that Offer has entered final, now that their messages were appended at base. It returns the
// parts of the run's receipt, which say where each duplicate is stored, or nil if all messages were new.
func (m *Window) Commit(r *Run, base uint64) []producerstate.Part {
	m.Table.Commit(idstate.Position(base), m.Node.Clock.Steady())
	m.publish()
	if r.fresh == len(r.records) {
		return nil
	}
	return r.parts(base, &m.Node.Counts)
}

// wallShift returns what must be added to the table's times, which are those of the steady clock, to get wall-clock
// times for a checkpoint. It uses the latest wall time known, so that a clock which was set back does not make the IDs
// look older when they are loaded.
func (m *Window) wallShift() int64 {
	return max(m.Node.Time.Latest(), m.Node.Time.Reference()) - m.Node.Clock.Steady()
}

// Save appends the checkpoint section of a table without chunks, with wall-clock times.
func (m *Window) Save(dst []byte) []byte {
	if m.dropExpiredChunks(); len(m.chunks) > 0 || m.Table.Len() == 0 {
		return dst
	}
	return m.Table.AppendSnapshot(dst, m.wallShift())
}

// Restore loads the IDs that Save wrote into a checkpoint, except those that have expired since. Once the partition is
// open it does nothing, because a rebuild of the queues leaves this table valid.
func (m *Window) Restore(b []byte) error {
	if m.restored {
		return nil
	}
	return idstate.ReadSnapshot(b, m.recaller())
}

// steadyTimes returns a function that converts the wall-clock time of a stored message, and reports whether it is
// within its window. A forward jump of the clock does not count as age. While the clock is unconfirmed, the age is
// unknown, so the message's window starts again.
func (m *Window) steadyTimes() func(stored int64) (at int64, inWindow bool) {
	var wall int64
	if c := m.Node.Time; !c.Unconfirmed() {
		wall = min(c.Now(), c.Reference())
	}
	steady, window := m.Node.Clock.Steady(), int64(m.Topic.Settings().IDWindow)
	return func(stored int64) (int64, bool) {
		age := max(0, wall-stored)
		return steady - age, age < window
	}
}

// recaller returns the function that puts an ID from a checkpoint or the log back into the table. That function takes
// the wall-clock time at which the message was stored, converts it to the table's steady clock, and skips an ID that
// has expired.
func (m *Window) recaller() func(idstate.Fingerprint, idstate.Position, int64) {
	convert := m.steadyTimes()
	return func(f idstate.Fingerprint, position idstate.Position, stored int64) {
		if at, inWindow := convert(stored); inWindow {
			m.Table.Put(f, position, at)
		}
	}
}

// Replay rebuilds the table of IDs from one frame of the log, and reports whether the frame added any. A message frame
// or a SCHEDULE record enters its IDs, and a CANCEL record marks IDs as cancelled. Frames with a ticket are skipped:
// they repeat a delayed message, which counts from its first SCHEDULE record.
func (m *Window) Replay(f protocol.Frame) bool {
	if f.Opcode() == protocol.ControlCancel {
		if mark, found := markOf(f); found {
			m.recaller()(mark.Fingerprint(), 0, int64(min(f.Header().Timestamp(), math.MaxInt64)))
			return true
		}
		var r protocol.CancelRecord
		// A record that cannot be decoded is ignored here, because the partition's replay reports it.
		if r.Decode(f.Body()) == nil && r.Due == 0 {
			m.Table.Cancel(r.Index, string(f.Key()) == FreeKey)
		}
		return false
	}
	messages, delayed := f, f.Opcode() == protocol.ControlSchedule
	if delayed {
		var err error
		if messages, err = protocol.Scheduled(f); err != nil {
			return false // reported when it is due
		}
	}
	if !messages.HasIDs() || f.Prelude().Flags&protocol.FlagTicket != 0 {
		return false
	}
	put, at := m.recaller(), int64(min(f.Header().Timestamp(), math.MaxInt64))
	for it := protocol.Records(messages); it.Next(); {
		position := idstate.Position(it.Record.Offset)
		if delayed {
			position = idstate.Ticket | idstate.Position(f.Index())
		}
		put(probeOf(&it.Record).Fingerprint, position, at)
	}
	return true
}

// CheckRerouting refuses if the partition holds IDs that are younger than window. It is for a change of key_hash, after
// which their repeats would go to another partition and be stored again.
func (m *Window) CheckRerouting(window time.Duration) error {
	if m.Table.Len() == 0 {
		return nil
	}
	left := min(window, m.Topic.Settings().IDWindow) - time.Duration(max(0, m.Node.Clock.Steady()-m.Table.Newest()))
	if left <= 0 {
		return nil
	}
	return &protocol.Error{Code: protocol.BadRequest, Setting: "id_window",
		Detail: fmt.Sprintf("topic %s cannot change key_hash while it remembers message IDs, "+
			"because their repeats would go to other partitions", m.Topic.Name()),
		Hint: fmt.Sprintf("stop publishing with IDs and wait %v; or accept duplicates by setting id_window=0 in the same request, and restore it afterwards",
			left.Truncate(time.Second)+time.Second)}
}
