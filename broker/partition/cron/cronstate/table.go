package cronstate

import (
	"container/heap"
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/cronwire"
)

const (
	// Grace is how late an occurrence may be before it counts as missed. Restarts and failovers are shorter.
	Grace = time.Minute
	// MaxCatchUp is how many missed occurrences cronwire.MissedAll publishes.
	MaxCatchUp = 100

	// entryBytes is the memory of a schedule without its texts, including that of a pending occurrence.
	entryBytes = 768
)

// Table is the recurring schedules of a topic. Only Apply, ApplyFire and Restore change what is stored, so replaying
// the records rebuilds it. The zero value is empty.
//
// An occurrence fires with a FireRecord, which gives it a ticket and a partition. It is then pending until Published
// is called, and its schedule waits. Published is not recorded: after a replay the last occurrence of each schedule is
// pending again, and its partition recognizes the ticket.
//
// Ownership: one goroutine at a time.
type Table struct {
	topic  string
	owners Owners
	schema SchemaID

	byName       byName
	byDue        byDue
	pendingLists map[uint32]*pendingList // by partition
	ticket       uint64                  // the last one issued; 0 = never used
	bytes        int64                   // see Bytes
	saved        saved

	tombstones int // among the entries

	blocked   int      // entries that had a problem when they were last counted
	uncounted []*entry // see recount
}

type entry struct {
	cronwire.Record
	index     uint64 // of its last CRON record
	fireIndex uint64 // of its last CRON_FIRE record
	last      uint64 // the last occurrence that fired
	fired     uint64
	skipped   uint64
	gap       uint64 // occurrences skipped since last
	pending   *occurrence

	schedule *Schedule // nil if invalid is set
	invalid  error     // this broker cannot parse the stored definition, for example for an unknown zone
	next     int64     // the first occurrence after After

	revision  uint64 // from Spec; 0 = none
	tombstone bool   // see isTombstone

	owner   string // from Spec; empty = none
	refusal error  // why owners refused the occurrence that is due
	retry   int64  // when a refused occurrence is tried again

	verdict verdict

	position           int // in Table.byDue
	blocked, uncounted bool
}

// Len is the number of schedules and tombstones.
func (t *Table) Len() int { return t.byName.len }

// Bytes is the memory that the schedules take.
func (t *Table) Bytes() int64 { return t.bytes }

// Growth returns by how much a record that creates or updates a schedule would change Bytes.
func (t *Table) Growth(r *cronwire.Record) int64 {
	if e := t.byName.get(r.Spec.Name); e != nil {
		return bytesOf(&r.Spec) - bytesOf(&e.Spec)
	}
	return bytesOf(&r.Spec)
}

func bytesOf(spec *cronwire.Spec) int64 {
	return int64(entryBytes + len(spec.Name) + 2*len(spec.Expression) + len(spec.Zone) + spec.Size())
}

// changed updates a schedule's place in the heap of due times, and has Counts examine it again. It must follow every
// change of an entry.
func (t *Table) changed(e *entry) {
	heap.Fix(&t.byDue, e.position)
	t.recount(e)
}

// Used reports whether the table ever had a schedule. It must then be stored even if it is empty, or an older
// checkpoint could bring a removed schedule back.
func (t *Table) Used() bool { return t.ticket != 0 }

// find returns the schedule with that name. A tombstone, which only records that one was removed, gives an error of its
// own.
func (t *Table) find(name string) (*entry, error) {
	e := t.byName.get(name)
	switch {
	case e == nil:
		return nil, errUnknown(name)
	case e.tombstone:
		return nil, t.errRemoved(e)
	}
	return e, nil
}

func errUnknown(name string) error {
	return &protocol.Error{Code: protocol.UnknownCron, Detail: fmt.Sprintf("no recurring schedule %.210q", name)}
}

// checkRoom refuses one more entry if the table is full.
func (t *Table) checkRoom() error { return CheckCount(t.Len() + 1) }

// CheckCount refuses that many schedules in one topic.
func CheckCount(n int) error {
	if n > cronwire.MaxSchedules {
		return &protocol.Error{Code: protocol.Quota, Detail: "recurring schedules of the topic", Actual: uint64(n),
			Limit: cronwire.MaxSchedules, Setting: "cron_schedules"}
	}
	return nil
}

// Normalize validates a definition and rewrites its expression and zone to their stored form.
func Normalize(spec *cronwire.Spec) error {
	if err := spec.Check(); err != nil {
		return err
	}
	s, err := Parse(spec.Expression, spec.Zone)
	if err != nil {
		return err
	}
	spec.Expression, spec.Zone = s.expression, s.zone.String()
	return nil
}

// Put returns the record that creates or updates a schedule, or nil if nothing would change. spec has the normalized
// definition and the requesting user, as cronwire.WithOwner joins them. revision numbers the definition, or is 0. An
// update keeps a pause, and new times apply only from now on. Putting the same definition again does not change the
// owner, unless the present owner may no longer publish.
func (t *Table) Put(spec *cronwire.Spec, revision uint64, now int64) (r *cronwire.Record, created bool, err error) {
	definition, user := cronwire.SplitOwner(*spec)
	stored := func(owner string) cronwire.Spec {
		return cronwire.WithRevision(cronwire.ToStored(definition, owner), revision)
	}
	e := t.byName.get(spec.Name)
	if e == nil {
		if err := t.checkRoom(); err != nil {
			return nil, false, err
		}
	}
	if e == nil || e.tombstone {
		return &cronwire.Record{After: uint64(now), Spec: stored(user)}, true, nil
	}
	present, owner := cronwire.FromStored(e.Spec)
	// If the definition is the same and the present owner can stay, at most the revision changes.
	if present == definition && (owner == user || t.checkOwner(e) == nil) {
		if revision == e.revision {
			return nil, false, nil
		}
		user = owner // a new number alone does not change the owner
	}
	r = &cronwire.Record{Paused: e.Paused, After: e.After, Spec: stored(user)}
	if spec.Expression != present.Expression || spec.Zone != present.Zone {
		r.After = max(r.After, uint64(now))
	}
	return r, false, nil
}

// Pause returns the record that pauses or resumes a schedule; nil if nothing changes. Occurrences during a pause
// never fire.
func (t *Table) Pause(name string, paused bool, now int64) (*cronwire.Record, error) {
	e, err := t.find(name)
	if err != nil || e.Paused == paused {
		return nil, err
	}
	return &cronwire.Record{Paused: paused, After: max(e.After, uint64(now)), Spec: e.Spec}, nil
}

// Version returns the log index of a schedule's last change; 0 if there is no such schedule.
func (t *Table) Version(name string) uint64 {
	if e := t.byName.get(name); e != nil {
		return e.index
	}
	return 0
}

// Delete returns the record that removes a schedule, with its pending occurrence, or a tombstone.
func (t *Table) Delete(name string) (*cronwire.Record, error) {
	if t.byName.get(name) == nil {
		return nil, errUnknown(name)
	}
	return &cronwire.Record{Removed: true, Spec: cronwire.Spec{Name: name}}, nil
}

// Apply creates, changes or removes a schedule as the CRON record at a log index says. A record can move the schedule
// past overdue occurrences, because of a pause or new times. It returns how many were skipped that way.
func (t *Table) Apply(r *cronwire.Record, index uint64) (skipped uint64) {
	t.ticket = max(t.ticket, cronwire.TicketBit)
	e := t.byName.get(r.Spec.Name)
	tombstone := isTombstone(r)
	// A tombstone only remembers a removal's revision. It shares no state with a schedule, so either replaces the
	// other.
	if e != nil && (r.Removed || tombstone || e.tombstone) {
		t.remove(e)
		e = nil
	}
	if r.Removed {
		return 0
	}
	if tombstone {
		t.tombstones++
	}
	t.bytes += t.Growth(r)
	if e == nil {
		e = &entry{Record: *r, tombstone: tombstone}
		t.byName.insert(e)
		heap.Push(&t.byDue, e)
	}
	// Count the occurrences that the record moves a running schedule past.
	if e.schedule != nil && !e.Paused && r.After > e.After {
		skipped = uint64(e.schedule.count(int64(min(e.After, Never)), int64(min(r.After, Never))))
	}
	e.Record, e.index, e.skipped, e.gap = *r, index, e.skipped+skipped, e.gap+skipped
	_, e.owner = cronwire.FromStored(r.Spec)
	e.refusal, e.retry = nil, 0 // the owner may have changed, so check the right to publish anew
	e.verdict = verdict{}
	spec, revision := cronwire.SplitRevision(r.Spec)
	e.revision = revision
	e.schedule, e.invalid = Parse(spec.Expression, spec.Zone)
	e.advance(r.After)
	t.saved.noteChange(e.Spec.Name)
	t.changed(e)
	return skipped
}

// remove takes a schedule out of every index and count of the table, and drops its pending occurrence.
func (t *Table) remove(e *entry) {
	t.saved.noteChange(e.Spec.Name)
	t.byName.remove(e)
	heap.Remove(&t.byDue, e.position)
	t.dropPending(e)
	t.setBlocked(e, false)
	t.bytes -= bytesOf(&e.Spec)
	if e.tombstone {
		t.tombstones--
	}
	e.Removed = true // it may be among the uncounted
}

// advance moves the schedule past the time after, never backwards, and computes its next occurrence. A schedule that
// cannot be parsed has none.
func (e *entry) advance(after uint64) {
	e.After, e.next = max(e.After, after), Never
	if e.invalid == nil {
		e.next = e.schedule.Next(int64(min(e.After, Never)))
	}
}

// ApplyFire applies the CRON_FIRE record at a log index: the schedule moves past the occurrence, and counts those that
// were skipped. A record with a ticket makes the occurrence pending until it is published; one without only skips. Any
// earlier pending occurrence is dropped, since a schedule fires again only after that one was published.
func (t *Table) ApplyFire(r *cronwire.FireRecord, index uint64) {
	t.ticket = max(t.ticket, r.Ticket)
	e := t.byName.get(r.Name)
	if e == nil { // compaction removed the definition, and a later record replaces it
		return
	}
	e.advance(r.Time)
	t.dropPending(e)
	e.fireIndex, e.skipped, e.gap = index, e.skipped+r.Skipped, e.gap+r.Skipped
	if r.Ticket != 0 {
		t.addPending(e, &occurrence{FireRecord: *r, spec: e.Spec})
		e.pending.Skipped = e.gap
		e.last, e.fired, e.gap = r.Time, e.fired+1, 0
	}
	t.saved.noteChange(e.Spec.Name)
	t.changed(e)
}

// Routing is the settings of a topic that decide the partition of an occurrence.
type Routing struct {
	Partitions uint32
	KeyHash    protocol.KeyHash
}

// partition routes by key, as producers do. Without a key it routes by name, which keeps occurrences in order.
func (e *entry) partition(routing Routing) uint32 {
	if e.Spec.HasKey {
		return routing.KeyHash.Partition([]byte(e.Spec.Key), routing.Partitions)
	}
	return protocol.PartitionOf([]byte(e.Spec.Name), routing.Partitions)
}

// Describe returns one schedule with a number of upcoming times.
func (t *Table) Describe(name string, now int64, routing Routing, times int) (cronwire.Info, error) {
	e, err := t.find(name)
	if err != nil {
		return cronwire.Info{}, err
	}
	return t.describe(e, now, routing, times), nil
}

// describe returns what a listing shows of a schedule, including its next times occurrences.
func (t *Table) describe(e *entry, now int64, routing Routing, times int) cronwire.Info {
	info := cronwire.Info{Spec: cronwire.WithOwner(cronwire.FromStored(e.Spec)), Paused: e.Paused, Partition: e.partition(routing), Last: e.last, Fired: e.fired,
		Skipped: e.skipped, Problem: t.problem(e, now), Revision: e.revision}
	if e.pending != nil {
		info.Pending = e.pending.Time
	}
	if !e.Paused && e.invalid == nil {
		for _, at := range e.schedule.Upcoming(max(now, int64(min(e.After, Never))), times) {
			info.Next = append(info.Next, uint64(at))
		}
	}
	return info
}

// Page describes the schedules after a name, as many as fit in a response.
func (t *Table) Page(after string, now int64, routing Routing, times int) (page cronwire.ListReply) {
	var encoded []byte
	for e := range t.byName.after(after) {
		if e.tombstone {
			continue
		}
		info := t.describe(e, now, routing, times)
		longest := info // as in a reply with protocol.CronRevision
		longest.Spec = cronwire.WithRevision(info.Spec, info.Revision)
		if encoded = longest.AppendTo(encoded); len(encoded) > protocol.MaxControlBody || len(page.Items) == cronwire.MaxPage {
			page.More = true
			break
		}
		page.Items = append(page.Items, info)
	}
	return page
}

// Needed returns the log indexes of the records from which the schedules can be rebuilt without a checkpoint, in no
// order.
func (t *Table) Needed() []uint64 {
	needed := make([]uint64, 0, 2*t.Len())
	for e := range t.byName.after("") {
		needed = append(needed, e.index, e.fireIndex)
	}
	return needed
}
