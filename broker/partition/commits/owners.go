package commits

import (
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/offset"
)

// One member of a group at a time owns a partition. Each new owner has a higher epoch, and requests with any other
// epoch are refused ("fenced"), so that a former owner can neither read nor commit.

// Claim is a reader's registration for a group under an owner epoch. It lets the partition stop the reader when another
// member of the group takes the partition over.
type Claim struct {
	// immutable
	of     *Commits
	group  string
	epoch  uint32
	fenced func(error)
}

// Claim registers a reader. fence is called when a newer OWNER record is appended, with no lock held and possibly
// before Claim returns; it must not block.
//
// Errors: protocol.Fenced unless epoch is the newest (0 without an owner).
func (c *Commits) Claim(group string, epoch uint32, fence func(error)) (*Claim, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if newest := ownerEpoch(c.table.Find(group)); newest != epoch {
		return nil, c.log.At(fenced(group, epoch, newest))
	}
	c.noteClaimant(c.table.Find(group))
	claim := &Claim{of: c, group: group, epoch: epoch, fenced: fence}
	if c.claims == nil {
		c.claims = make(map[string][]*Claim)
	}
	c.claims[group] = append(c.claims[group], claim)
	return claim, nil
}

// Current returns protocol.Fenced unless epoch is the group's newest (0 without an owner).
func (c *Commits) Current(group string, epoch uint32) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if newest := ownerEpoch(c.table.Find(group)); newest != epoch {
		return c.log.At(fenced(group, epoch, newest))
	}
	return nil
}

// Release ends a reader's registration when it stops reading. The group counts as used until now, so its idle time
// starts here. It is safe to call after the claim was released or fenced.
func (k *Claim) Release() {
	c := k.of
	c.mu.Lock()
	defer c.mu.Unlock()
	list := c.claims[k.group]
	for i := range list {
		if list[i] == k {
			list[i] = list[len(list)-1]
			list[len(list)-1] = nil
			list = list[:len(list)-1]
			break
		}
	}
	c.setClaims(k.group, list)
	c.touch(c.table.Find(k.group))
}

// setClaims stores the claims of a group; mu is held.
func (c *Commits) setClaims(group string, list []*Claim) {
	if len(list) == 0 {
		delete(c.claims, group)
	} else {
		c.claims[group] = list
	}
}

// Own gives the partition to a member of a group, by appending an OWNER record, which fences the readers and commits of
// the group's other epochs. If to is not nil, it also moves the group to that offset. A seek passes a record without a
// member. That gets the next epoch, so that earlier commits cannot undo the seek, unless the group never had an owner
// and so needs no OWNER record.
//
// Durability: that of index. Errors: protocol.Fenced, with the newest epoch, unless the record is newer or repeats the
// newest; protocol.Quota; those of the log.
func (c *Commits) Own(r *protocol.OwnerRecord, to *uint64) (index uint64, before offset.State, err error) {
	isSeek := to != nil && r.Member == 0
	return c.own(r, to, isSeek)
}

// own is Own for a caller that says whether the call is a seek.
func (c *Commits) own(r *protocol.OwnerRecord, to *uint64, isSeek bool) (index uint64, before offset.State, err error) {
	c.mu.Lock()
	if c.dropped {
		c.mu.Unlock()
		return 0, before, c.log.At(storage.ErrClosed)
	}
	e := c.table.Find(r.Group)
	if e == nil {
		if e, err = c.admit(r.Group); err != nil {
			c.mu.Unlock()
			return 0, before, c.refused(r.Group, err)
		}
	}
	c.touch(e)
	before = e.State()
	owner := before.Owner
	needsOwnerRecord := !isSeek || owner.Epoch != 0
	if isSeek && needsOwnerRecord {
		r.Epoch = owner.Epoch + 1
	}
	// Refuse an older epoch. The present epoch is accepted only as a repetition by the same member, and never if it is 0.
	if needsOwnerRecord && (r.Epoch < owner.Epoch || r.Epoch == owner.Epoch && (r.Member != owner.Member || r.Epoch == 0)) {
		c.mu.Unlock()
		return 0, before, c.log.At(fenced(r.Group, r.Epoch, owner.Epoch))
	}
	// Build the records.
	c.out = c.out[:0]
	if needsOwnerRecord {
		c.out = protocol.AppendControl(c.out, protocol.ControlOwner, nil, r.AppendTo(nil))
	}
	// A seek overrides the offsets that open transactions hold for the group, but a new member's default position must
	// not.
	initial := !isSeek && before.Committed == offset.None && len(c.pending.byGroup[r.Group]) > 0
	if to != nil {
		var key []byte
		if initial {
			key = []byte(monotonicKey)
		}
		at := protocol.GroupOffset{Group: r.Group, Offset: *to, Epoch: r.Epoch}
		c.out = protocol.AppendControl(c.out, protocol.ControlOffset, key, protocol.AppendGroupOffsets(nil, []protocol.GroupOffset{at}))
		if c.metadata.byGroup[r.Group].text != "" { // replaying the OFFSET record clears it only if the offset changes
			c.out = protocol.AppendControl(c.out, protocol.ControlOffsetMetadata, nil, metadataRecord{GroupOffset: at}.appendTo(nil))
		}
	}
	var resumed protocol.ResumeRecord
	vouches := false
	if isSeek {
		resumed, vouches = c.vouch(r.Group, *to)
	}
	if vouches {
		c.out = appendResume(c.out, resumed)
	}
	// Append the records, and apply them to the table.
	var fencedClaims []*Claim
	if index, err = c.append(); err == nil {
		if vouches {
			c.setResumed(resumed)
		}
		if hasNewOwner := r.Member != 0 && r.Member != owner.Member; hasNewOwner {
			delete(c.claimants, e)
		}
		if needsOwnerRecord {
			e.Own(offset.Owner{Member: r.Member, Epoch: r.Epoch, Instance: r.Instance})
			fencedClaims = c.fenceOtherEpochs(e, r.Group, r.Epoch)
		}
		if to != nil {
			e.Commit(*to, r.Epoch) // not move, because the group has not read what this skips
			c.dropMinimum(r.Group, *to)
			c.metadata.moved(r.Group, offset.None)
		}
		if to != nil && !initial {
			c.pending.supersede(r.Group)
		}
	}
	c.mu.Unlock()
	for _, k := range fencedClaims {
		k.fenced(c.log.At(fenced(r.Group, k.epoch, r.Epoch)))
	}
	return index, before, err
}

// fenceOtherEpochs shuts out a group's former owners after the owner with the epoch newest has taken over. Their commit
// that is waiting for the next append is marked to be refused. Their readers' claims are removed and returned, for the
// caller to notify after it has released mu.
func (c *Commits) fenceOtherEpochs(e *offset.Entry, group string, newest uint32) (fencedClaims []*Claim) {
	if i, gathered := c.next.indexOf[e]; gathered && c.next.positions[i].epoch != newest {
		c.next.positions[i].fenced = newest
		delete(c.next.indexOf, e)
	}
	list := c.claims[group]
	rest := list[:0]
	for _, k := range list {
		if k.epoch == newest {
			rest = append(rest, k)
		} else {
			fencedClaims = append(fencedClaims, k)
		}
	}
	clear(list[len(rest):])
	c.setClaims(group, rest)
	return fencedClaims
}

// Epoch is a group's newest owner epoch or, if it has none, the epoch that its first owner must exceed.
func (c *Commits) Epoch(group string) uint32 {
	c.mu.Lock()
	defer c.mu.Unlock()
	if epoch := ownerEpoch(c.table.Find(group)); epoch != 0 {
		return epoch
	}
	return c.spent
}

// Spend marks the owner epochs up to epoch as used, so that the first owner of a new group gets a higher one. A member
// that still holds an earlier epoch can then not be taken for the owner.
func (c *Commits) Spend(epoch uint32) {
	c.mu.Lock()
	c.spent = max(c.spent, epoch)
	c.mu.Unlock()
}

// Spent is the highest owner epoch that any group has had or must exceed.
func (c *Commits) Spent() uint32 {
	c.mu.Lock()
	defer c.mu.Unlock()
	spent := c.spent
	for _, e := range c.table.Entries() {
		spent = max(spent, ownerEpoch(e))
	}
	return spent
}

// Forget deletes a group by appending an OFFSET record without a position. Its readers and commits are fenced, and a
// new group of that name gets higher owner epochs.
//
// Durability: that of index, which is 0 if the group was unknown. Errors: protocol.Exists while a member owns the
// partition; those of the log.
func (c *Commits) Forget(group string) (index uint64, err error) { return c.forget(group, 0) }

// forget deletes a group, unless a member owns the partition. If minIdle is not 0, the group is expiring, and is also
// kept if it was used within that time or an open transaction holds an offset for it.
func (c *Commits) forget(group string, minIdle time.Duration) (index uint64, err error) {
	c.mu.Lock()
	e := c.table.Find(group)
	if e == nil {
		c.mu.Unlock()
		return 0, nil
	}
	if minIdle > 0 && (c.idle(group) < minIdle || len(c.pending.byGroup[group]) > 0) {
		c.mu.Unlock()
		return 0, c.log.At(&protocol.Error{Code: protocol.Exists, Detail: fmt.Sprintf("group %q is in use again", group)})
	}
	owner := e.State().Owner
	if owner.Member != 0 {
		c.mu.Unlock()
		return 0, c.log.At(&protocol.Error{Code: protocol.Exists, Detail: fmt.Sprintf("group %q: member %d owns the partition", group, owner.Member)})
	}
	body := protocol.AppendGroupOffsets(nil, []protocol.GroupOffset{{Group: group, Offset: offset.None, Epoch: owner.Epoch}})
	c.out = protocol.AppendControl(c.out[:0], protocol.ControlOffset, nil, body)
	var fencedClaims []*Claim
	if index, err = c.append(); err == nil {
		delete(c.used, e)
		delete(c.claimants, e)
		c.dropMinimum(group, offset.None)
		c.metadata.moved(group, offset.None)
		c.pending.supersede(group)
		c.remove(group)
		c.spent = max(c.spent, owner.Epoch)             // so that a new group of that name does not repeat an epoch
		if i, gathered := c.next.indexOf[e]; gathered { // refuse its commit that waits for the next append
			c.next.positions[i].gone = true
			delete(c.next.indexOf, e)
		}
		fencedClaims = c.claims[group]
		c.setClaims(group, nil)
	}
	c.mu.Unlock()
	for _, k := range fencedClaims {
		k.fenced(c.log.At(&protocol.Error{Code: protocol.Fenced, Detail: fmt.Sprintf("group %q was deleted", group)}))
	}
	return index, err
}

// RestoreOwner sets a group's owner from a checkpoint or a replayed OWNER record. A checkpoint can be ahead of the
// records after it, so an older epoch is ignored. It does nothing outside a restore, when the table is already up to
// date.
func (c *Commits) RestoreOwner(r *protocol.OwnerRecord) {
	if !c.restoring {
		return
	}
	if r.Group == "" { // see Snapshot
		c.spent = max(c.spent, r.Epoch)
		return
	}
	if e := c.obtain(r.Group); e != nil && r.Epoch >= e.State().Owner.Epoch {
		e.Own(offset.Owner{Member: r.Member, Epoch: r.Epoch, Instance: r.Instance})
	}
}

// Claimed is the number of groups with claims.
func (c *Commits) Claimed() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.claims)
}

// FenceOwners takes the partition from every owner whose epoch is below minimum, the epoch above which the topic's
// owner epochs start. There are such owners only after a recovery or a restore has raised the minimum. They may have
// read messages that were lost, and their successors' epochs may have been lost too.
func (c *Groups) FenceOwners(minimum uint32) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, e := range c.table.Entries() {
		if epoch := ownerEpoch(e); epoch != 0 && epoch < minimum {
			e.Own(offset.Owner{Epoch: minimum})
		}
	}
}
