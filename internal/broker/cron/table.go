package cron

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/message/cronwire"
	"github.com/millrace-mq/millrace/protocol"
)

const (
	// Grace is how late an occurrence may be before it counts as missed. Restarts and failovers are shorter.
	Grace = time.Minute
	// MaxCatchUp is how many missed occurrences cronwire.MissedAll publishes.
	MaxCatchUp = 100

	// fireBatch and batchBytes bound one call of Due and of Batch.
	fireBatch  = 256
	batchBytes = 256 << 10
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

	entries []*entry // by name
	ticket  uint64   // the last one issued; 0 = never used

	due   int64 // cached result of Next
	valid bool  // due is current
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

	owner   string // from Spec; empty = none
	refusal error  // why owners refused the occurrence that is due
	retry   int64  // when they are asked again
}

// occurrence has fired and is not yet known to be published.
type occurrence struct {
	cronwire.FireRecord
	spec    cronwire.Spec // when it fired
	refusal string        // of the last attempt to publish it
}

// Len is the number of schedules.
func (t *Table) Len() int { return len(t.entries) }

// Used reports whether the table ever had a schedule. It must then be stored even if it is empty, or an older
// checkpoint could bring a removed schedule back.
func (t *Table) Used() bool { return t.ticket != 0 }

func (t *Table) search(name string) (int, bool) {
	return slices.BinarySearchFunc(t.entries, name, func(e *entry, name string) int { return strings.Compare(e.Spec.Name, name) })
}

func (t *Table) find(name string) (*entry, error) {
	if i, ok := t.search(name); ok {
		return t.entries[i], nil
	}
	return nil, &protocol.Error{Code: protocol.UnknownCron, Detail: fmt.Sprintf("no recurring schedule %.210q", name)}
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

// Put returns the record that creates or updates a schedule; nil if it already has that normalized definition. An
// update keeps the pause. New times apply from now on. spec is in the form of cronwire.WithOwner; the same definition
// with another owner is an update only if the present owner may no longer publish.
func (t *Table) Put(spec *cronwire.Spec, now int64) (r *cronwire.Record, created bool, err error) {
	definition, user := cronwire.SplitOwner(*spec)
	i, ok := t.search(spec.Name)
	if !ok {
		if n := len(t.entries); n >= cronwire.MaxSchedules {
			return nil, false, &protocol.Error{Code: protocol.Quota, Detail: "recurring schedules of the topic", Actual: uint64(n + 1),
				Limit: cronwire.MaxSchedules, Setting: "cron_schedules"}
		}
		return &cronwire.Record{After: uint64(now), Spec: cronwire.ToStored(definition, user)}, true, nil
	}
	e := t.entries[i]
	present, owner := cronwire.FromStored(e.Spec)
	if present == definition && (owner == user || t.checkOwner(e) == nil) {
		return nil, false, nil
	}
	r = &cronwire.Record{Paused: e.Paused, After: e.After, Spec: cronwire.ToStored(definition, user)}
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
	if i, ok := t.search(name); ok {
		return t.entries[i].index
	}
	return 0
}

// Delete returns the record that removes a schedule, with its pending occurrence.
func (t *Table) Delete(name string) (*cronwire.Record, error) {
	if _, err := t.find(name); err != nil {
		return nil, err
	}
	return &cronwire.Record{Removed: true, Spec: cronwire.Spec{Name: name}}, nil
}

// Apply applies the CRON record at a log index. It returns how many overdue occurrences a pause or new times skipped.
func (t *Table) Apply(r *cronwire.Record, index uint64) (skipped uint64) {
	t.valid, t.ticket = false, max(t.ticket, cronwire.TicketBit)
	i, ok := t.search(r.Spec.Name)
	if r.Removed {
		if ok {
			t.entries = slices.Delete(t.entries, i, i+1)
		}
		return 0
	}
	if !ok {
		t.entries = slices.Insert(t.entries, i, new(entry))
	}
	e := t.entries[i]
	if e.schedule != nil && !e.Paused && r.After > e.After {
		skipped = uint64(e.schedule.count(int64(min(e.After, Never)), int64(min(r.After, Never))))
	}
	e.Record, e.index, e.skipped, e.gap = *r, index, e.skipped+skipped, e.gap+skipped
	_, e.owner = cronwire.FromStored(r.Spec)
	e.refusal, e.retry = nil, 0
	e.schedule, e.invalid = Parse(r.Spec.Expression, r.Spec.Zone)
	e.advance(r.After)
	return skipped
}

func (e *entry) advance(after uint64) {
	e.After, e.next = max(e.After, after), Never
	if e.invalid == nil {
		e.next = e.schedule.Next(int64(min(e.After, Never)))
	}
}

// ApplyFire applies the CRON_FIRE record at a log index.
func (t *Table) ApplyFire(r *cronwire.FireRecord, index uint64) {
	t.valid, t.ticket = false, max(t.ticket, r.Ticket)
	i, ok := t.search(r.Name)
	if !ok { // compaction removed the definition, and a later record replaces it
		return
	}
	e := t.entries[i]
	e.advance(r.Time)
	e.fireIndex, e.skipped, e.gap, e.pending = index, e.skipped+r.Skipped, e.gap+r.Skipped, nil
	if r.Ticket != 0 {
		e.pending = &occurrence{FireRecord: *r, spec: e.Spec}
		e.pending.Skipped = e.gap
		e.last, e.fired, e.gap = r.Time, e.fired+1, 0
	}
}

// due is when the schedule fires next.
func (e *entry) due() int64 {
	if e.Paused || e.pending != nil {
		return Never
	}
	return max(e.next, e.retry)
}

// Next is when Due has something to return, or Never.
func (t *Table) Next() int64 {
	if !t.valid {
		t.due, t.valid = Never, true
		for _, e := range t.entries {
			t.due = min(t.due, e.due())
		}
	}
	return t.due
}

// Due returns the records of the schedules that are due, oldest first, or of as many as one step may handle. With a
// name it looks only at that schedule. The caller appends the records and applies them in order. It charges the
// owners; refused is the first reason for which an occurrence was postponed instead.
func (t *Table) Due(now int64, routing Routing, name string) (list []cronwire.FireRecord, refused error) {
	if t.Next() > now {
		return nil, nil
	}
	var due []*entry
	for _, e := range t.entries {
		if e.due() <= now && (name == "" || name == e.Spec.Name) {
			due = append(due, e)
		}
	}
	slices.SortStableFunc(due, func(a, b *entry) int { return cmp.Compare(a.next, b.next) })
	// Tickets follow the clock, so that they still rise after a repair has removed records.
	ticket, skipped := max(t.ticket, cronwire.TicketBit|uint64(now/int64(time.Microsecond))), uint64(0)
	for _, e := range due {
		if err := t.chargeOwner(e, now); err != nil {
			refused = cmp.Or(refused, err)
			continue
		}
		r, publish := e.choose(now)
		if publish {
			ticket++
			r.Ticket, r.Partition = ticket, e.partition(routing)
		}
		list, skipped = append(list, r), skipped+r.Skipped
		if len(list) == fireBatch || skipped >= countLimit {
			break
		}
	}
	return list, refused
}

// choose applies the policy for missed occurrences to a schedule that is due.
func (e *entry) choose(now int64) (r cronwire.FireRecord, publish bool) {
	r = cronwire.FireRecord{Name: e.Spec.Name, Time: uint64(e.next)}
	s, after, missedUntil := e.schedule, int64(e.After), now-int64(Grace)
	if e.next >= missedUntil {
		return r, true
	}
	missedUntil--
	keep, timely := 1, s.Next(missedUntil)
	switch {
	case e.Spec.Missed == cronwire.MissedAll:
		keep = MaxCatchUp
	case timely <= now:
		r.Time, r.Skipped = uint64(timely), uint64(s.count(after, missedUntil))
		return r, true
	}
	first := s.latest(after, missedUntil, keep)[0]
	r.Time, r.Skipped = uint64(first), uint64(s.count(after, first-1))
	if e.Spec.Missed == cronwire.MissedSkip {
		r.Skipped++
		return r, false
	}
	return r, true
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

// Targets lists the partitions that have pending occurrences.
func (t *Table) Targets() (list []uint32) {
	for _, e := range t.entries {
		if e.pending != nil {
			list = append(list, e.pending.Partition)
		}
	}
	slices.Sort(list)
	return slices.Compact(list)
}

// Batch returns the frames of the oldest pending occurrences of a partition, in the order of their tickets, and the
// last of these tickets. A partition accepts only rising tickets, so no occurrence may be left out.
func (t *Table) Batch(partition uint32) (frames []byte, last uint64, err error) {
	var list []*occurrence
	for _, e := range t.entries {
		if e.pending != nil && e.pending.Partition == partition {
			list = append(list, e.pending)
		}
	}
	slices.SortFunc(list, func(a, b *occurrence) int { return cmp.Compare(a.Ticket, b.Ticket) })
	for i := 0; i < len(list) && len(frames) < batchBytes; i++ {
		f, err := list[i].frame()
		if err != nil {
			return nil, 0, err
		}
		frames, last = append(frames, f...), list[i].Ticket
	}
	return frames, last, nil
}

func (o *occurrence) frame() (f protocol.Frame, err error) {
	added := [][2]string{{cronwire.HeaderName, o.Name}, {cronwire.HeaderTime, formatTime(o.Time)}}
	if o.Skipped > 0 {
		added = append(added, [2]string{cronwire.HeaderSkipped, strconv.FormatUint(o.Skipped, 10)})
	}
	spec, _ := cronwire.FromStored(o.spec)
	headers := protocol.Headers(spec.Headers)
	for _, h := range added {
		if headers, err = headers.Append(h[0], []byte(h[1])); err != nil {
			return nil, err
		}
	}
	b := protocol.Batch{Prelude: protocol.Prelude{Flags: protocol.FlagTicket, Ticket: o.Ticket}}
	if o.spec.Lane != protocol.LaneNormal {
		b.Prelude.Flags, b.Prelude.Lane = b.Prelude.Flags|protocol.FlagLane, o.spec.Lane
	}
	var key, value []byte
	if o.spec.HasKey {
		key = []byte(o.spec.Key)
	}
	if o.spec.HasValue {
		value = []byte(o.spec.Value)
	}
	if err := b.Add(key, value, headers); err != nil {
		return nil, err
	}
	return b.Seal(), nil
}

// MessageSize is the most that a message of the schedule can count against a topic's max_message_bytes.
func MessageSize(spec *cronwire.Spec) int {
	const lengths, timeAndCount = 3 * 3, len("2006-01-02T15:04:05Z") + 10
	return spec.Size() + lengths + len(cronwire.HeaderName+cronwire.HeaderTime+cronwire.HeaderSkipped) + len(spec.Name) + timeAndCount
}

func formatTime(ns uint64) string { return time.Unix(0, int64(ns)).UTC().Format(time.RFC3339) }

// Published ends the wait of a partition's occurrences up to a ticket.
func (t *Table) Published(partition uint32, last uint64) {
	for _, e := range t.entries {
		if o := e.pending; o != nil && o.Partition == partition && o.Ticket <= last {
			e.pending, t.valid = nil, false
		}
	}
}

// Refused notes why a partition's occurrences are still pending, and reports whether it is the first refusal of any.
func (t *Table) Refused(partition uint32, why string) (first bool) {
	for _, e := range t.entries {
		if o := e.pending; o != nil && o.Partition == partition {
			first, o.refusal = first || o.refusal == "", why
		}
	}
	return first
}

// Counts returns the number of schedules, and of those that have a problem.
func (t *Table) Counts(now int64) (schedules, blocked int) {
	for _, e := range t.entries {
		if t.problem(e, now) != "" {
			blocked++
		}
	}
	return len(t.entries), blocked
}

// problem says why the schedule does not publish.
func (t *Table) problem(e *entry, now int64) string {
	switch refusal := cmp.Or(t.checkOwner(e), e.refusal); {
	case e.invalid != nil:
		return e.invalid.Error()
	case e.pending != nil && e.pending.refusal != "":
		return e.pending.refusal
	case refusal != nil && !e.Paused:
		return protocol.AsError(refusal).Text()
	case e.After > uint64(now+int64(Grace)):
		return "the clock was set back, and nothing fires until " + formatTime(e.After) + "; delete and recreate the schedule to start from now"
	}
	return ""
}

// Describe returns one schedule with a number of upcoming times.
func (t *Table) Describe(name string, now int64, routing Routing, times int) (cronwire.Info, error) {
	e, err := t.find(name)
	if err != nil {
		return cronwire.Info{}, err
	}
	return t.describe(e, now, routing, times), nil
}

func (t *Table) describe(e *entry, now int64, routing Routing, times int) cronwire.Info {
	info := cronwire.Info{Spec: cronwire.WithOwner(cronwire.FromStored(e.Spec)), Paused: e.Paused, Partition: e.partition(routing), Last: e.last, Fired: e.fired,
		Skipped: e.skipped, Problem: t.problem(e, now)}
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
	i, ok := t.search(after)
	if ok {
		i++
	}
	var encoded []byte
	for _, e := range t.entries[i:] {
		info := t.describe(e, now, routing, times)
		if encoded = info.AppendTo(encoded); len(encoded) > protocol.MaxControlBody {
			page.More = true
			break
		}
		page.Items = append(page.Items, info)
	}
	return page
}

// Needed returns the log indexes of the records from which the schedules can be rebuilt without a checkpoint.
func (t *Table) Needed() map[uint64]bool {
	needed := make(map[uint64]bool, 2*len(t.entries))
	for _, e := range t.entries {
		needed[e.index], needed[e.fireIndex] = true, true
	}
	return needed
}
