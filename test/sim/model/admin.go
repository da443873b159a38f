package model

import (
	"fmt"
	"slices"
	"time"
)

// Name is the history of a name, under which topics or queues are created, changed, deleted and created again.
type Name struct {
	Name string

	// Every creation and change has a number from 1, and writes it to one setting. A creation also writes it to a second
	// setting, which never changes.
	Setting Register[int]
	Creates []Change[int]
	Deletes []Call
	// Uses are other requests that create what is missing. Their value is the ID in the answer, or 0.
	Uses      []Change[uint64]
	Sightings []Sighting
}

// Sighting is an answer that shows what has the name.
type Sighting struct {
	Look
	ID      uint64 // 0 = nothing has it
	Creator int    // 0 = a use has created it
	Setting int
}

// Saw records a sighting.
func (n *Name) Saw(s Sighting) {
	n.Sightings = append(n.Sightings, s)
	if s.ID != 0 {
		n.Setting.Saw(s.Look, s.Setting)
	}
}

// instance is one topic or queue that had the name, or may have had it.
type instance struct {
	id      uint64 // 0 = it was never seen
	creator int

	notBefore time.Duration // it did not exist before this time
	createdBy time.Duration // it was created by this time; Never if it may not have existed
	aliveAt   time.Duration // it existed at this time or later
	goneBy    time.Duration // it was deleted by this time; Never if it may still exist
}

func (i *instance) String() string { return fmt.Sprintf("ID %x of creation %d", i.id, i.creator) }

// Check applies the rules of administration.
func (n *Name) Check() (v Verdict) {
	instances := n.instances(&v)
	for _, i := range instances {
		i.goneBy = n.goneBy(i, instances)
		v.Require(i.aliveAt <= i.goneBy, "admin/deleted", "%s: %v was gone by %v, but exists at %v", n.Name, i, i.goneBy, i.aliveAt)
	}
	n.checkDeletes(&v, instances)
	return append(v, n.Setting.Check("admin/setting", "the setting of "+n.Name)...)
}

// instances returns what the creations and sightings show, and checks each sighting.
func (n *Name) instances(v *Verdict) (all []*instance) {
	for _, c := range n.Creates {
		switch c.Outcome {
		case Done:
			all = append(all, &instance{creator: c.Value, notBefore: c.Start, createdBy: c.End, aliveAt: c.Start})
		case Unknown:
			all = append(all, &instance{creator: c.Value, notBefore: c.Start, createdBy: Never, aliveAt: c.Start})
		}
	}
	for _, s := range n.Sightings {
		if s.ID == 0 {
			continue
		}
		at := slices.IndexFunc(all, func(i *instance) bool { return i.id == s.ID })
		if at < 0 && s.Creator == 0 {
			at, all = len(all), append(all, &instance{notBefore: n.firstUse(s.ID), createdBy: Never})
		} else if at < 0 {
			at = slices.IndexFunc(all, func(i *instance) bool { return i.creator == s.Creator })
		}
		if at < 0 || all[at].notBefore > s.At {
			v.Require(false, "admin/refused", "%s: creation %d was refused or not sent, but exists at %v", n.Name, s.Creator, s.At)
			continue
		}
		i := all[at]
		v.Require(i.creator == s.Creator, "admin/id", "%s: creation %d has the same ID as %v", n.Name, s.Creator, i)
		v.Require(i.id == 0 || i.id == s.ID, "admin/once", "%s: %v took effect again, with ID %x", n.Name, i, s.ID)
		i.id, i.createdBy, i.aliveAt = s.ID, min(i.createdBy, s.At), max(i.aliveAt, s.Since)
		late := slices.ContainsFunc(n.Setting.Changes, func(c Change[int]) bool {
			return c.Value == s.Setting && c.End < i.notBefore && n.isBound(c.Call, all)
		})
		v.Require(!late, "admin/late-change", "%s: change %d has reached the newer %v", n.Name, s.Setting, i)
	}
	return all
}

// isBound reports whether a change is bound to an instance. One that creates what is missing may have found none.
func (n *Name) isBound(change Call, all []*instance) bool {
	existed := func(i *instance) bool {
		mayDelete := func(d Call) bool { return d.PossibleBy(change.End) && d.End >= i.notBefore }
		return i.createdBy < change.Start && !slices.ContainsFunc(n.Deletes, mayDelete)
	}
	return len(n.Uses) == 0 || slices.ContainsFunc(all, existed)
}

// firstUse returns the start of the first use that can have created an ID.
func (n *Name) firstUse(id uint64) time.Duration {
	first := Never
	for _, use := range n.Uses {
		if use.Outcome != Refused && (use.Value == 0 || use.Value == id || n.mayCreateTwice(use.Call)) {
			first = min(first, use.Start)
		}
	}
	return first
}

// mayCreateTwice reports whether a deletion may lie between two attempts of a use. Each creates what is missing.
func (n *Name) mayCreateTwice(use Call) bool {
	overlaps := func(d Call) bool { return d.PossibleBy(use.End) && d.End >= use.Start }
	return use.MayRepeat && slices.ContainsFunc(n.Deletes, overlaps)
}

// goneBy returns the first time by which an instance was certainly deleted.
func (n *Name) goneBy(i *instance, all []*instance) time.Duration {
	gone := Never
	for _, s := range n.Sightings {
		if s.Since > i.createdBy && (s.ID != i.id || s.ID == 0) {
			gone = min(gone, s.At)
		}
	}
	for _, later := range all {
		if later.notBefore > i.createdBy {
			gone = min(gone, later.createdBy)
		}
	}
	for _, d := range n.Deletes {
		if d.Outcome == Done && d.Start > i.createdBy {
			gone = min(gone, d.End)
		}
	}
	return gone
}

// checkDeletes requires a deletion of its own for each instance that is gone, and an instance of its own for each
// confirmed deletion.
func (n *Name) checkDeletes(v *Verdict, all []*instance) {
	// A deletion is bound to what existed while its caller waited.
	removes := func(d Call, i *instance) bool {
		return d.PossibleBy(i.goneBy) && d.End >= i.notBefore && !d.DoneBefore(i.aliveAt)
	}
	gone := slices.DeleteFunc(slices.Clone(all), func(i *instance) bool { return i.goneBy == Never })
	for _, i := range unmatched(gone, n.Deletes, func(i *instance, d Call) bool { return removes(d, i) }) {
		v.Require(false, "admin/late-delete", "%s: %v is gone by %v, but no deletion was meant for it", n.Name, i, i.goneBy)
	}
	for _, use := range n.Uses {
		if use.Outcome != Refused && (use.Value == 0 || n.mayCreateTwice(use.Call)) {
			all = append(all, &instance{notBefore: use.Start, goneBy: Never})
		}
	}
	confirmed := slices.DeleteFunc(slices.Clone(n.Deletes), func(d Call) bool { return d.Outcome != Done })
	for _, d := range unmatched(confirmed, all, removes) {
		v.Require(false, "admin/once", "%s: the deletion at %v was confirmed, but had nothing to delete", n.Name, d.Start)
	}
}

// unmatched gives as many of left as possible an element of right that fits, each another, and returns the rest.
func unmatched[L, R any](left []L, right []R, fits func(L, R) bool) (rest []L) {
	owners := map[int]L{}
	var assign func(l L, tried map[int]bool) bool
	assign = func(l L, tried map[int]bool) bool {
		for i, r := range right {
			if tried[i] || !fits(l, r) {
				continue
			}
			tried[i] = true
			if owner, taken := owners[i]; !taken || assign(owner, tried) {
				owners[i] = l
				return true
			}
		}
		return false
	}
	for _, l := range left {
		if !assign(l, map[int]bool{}) {
			rest = append(rest, l)
		}
	}
	return rest
}

// Backlog is a partition with a queue that no worker consumes, so that only purges and trims remove its messages.
type Backlog struct {
	Publishes []Change[uint64] // the confirmed ones, with their offsets
	Purges    []Call
	Trims     []Change[uint64] // with the first offset that the answer reports
	Expired   []View[uint64]   // the queue's count
	Starts    []View[uint64]   // the partition's first offset
}

// Check requires that purges and trims remove what existed when they were issued, and nothing newer.
func (b *Backlog) Check() (v Verdict) {
	var trims []Call
	for _, trim := range b.Trims {
		trims = append(trims, trim.Call)
	}
	for _, start := range b.Starts {
		b.checkRemoved(&v, "admin/late-trim", start, trims)
		for _, trim := range b.Trims {
			kept := trim.DoneBefore(start.Since) && start.Value < trim.Value
			v.Require(!kept, "admin/trim", "the log was trimmed to %d, but starts with %d at %v", trim.Value, start.Value, start.At)
		}
	}
	for _, expired := range b.Expired {
		b.checkRemoved(&v, "admin/late-purge", expired, slices.Concat(b.Purges, trims))
		for _, p := range b.Publishes {
			covers := func(purge Call) bool { return p.DoneBefore(purge.Start) && purge.DoneBefore(expired.Since) }
			kept := p.Value >= expired.Value && slices.ContainsFunc(b.Purges, covers)
			v.Require(!kept, "admin/purge", "offset %d was purged, but only %d are expired at %v", p.Value, expired.Value, expired.At)
		}
	}
	return v
}

// checkRemoved requires that the offsets below a view's value were published before one of the requests had ended.
func (b *Backlog) checkRemoved(v *Verdict, rule Rule, removed View[uint64], requests []Call) {
	var bound time.Duration
	for _, request := range requests {
		if request.PossibleBy(removed.At) {
			bound = max(bound, request.End)
		}
	}
	for _, p := range b.Publishes {
		spared := p.Start > bound
		v.Require(!spared || p.Value >= removed.Value, rule, "offset %d is removed at %v, but is newer than every request", p.Value, removed.At)
	}
}
