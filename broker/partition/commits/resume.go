package commits

import (
	"context"
	"maps"
	"slices"

	"github.com/millrace-mq/millrace/broker/partition/checkpoint"
	"github.com/millrace-mq/millrace/protocol"
)

// A group that stores its offsets elsewhere is not rolled back with the log. After a restore or a lost suffix, its
// offset may therefore lie among new records that reuse the offsets of lost ones. A RESUME record says in which log
// epoch such a group last resumed. When the log opens in another, a second record notes where it ends. Every member
// resumes before it reads in a new epoch, so a stored offset beyond that end can only stem from lost records, or from
// a resume whose own record was lost.
//
// Only GROUP_RESUME writes a group's first record, so there is none below the metadata level of that request.

// Resume checks the offset stored, which a group has kept elsewhere, against what the log may have lost. low and high
// are the lowest and the highest offset at which a loss of records that the group has passed may begin. They differ if
// several log epochs have begun since the group last resumed, because any of them may be the one with the loss. If the
// log has lost no such record, both equal stored, and the group may store any offset of the present log epoch.
//
// Durability: the group's RESUME record is committed. Errors: protocol.Fenced unless epoch is the newest; those of the
// log.
func (c *Groups) Resume(ctx context.Context, group string, epoch uint32, stored uint64) (low, high uint64, err error) {
	r, index, err := c.resume(group, epoch, stored)
	if err != nil {
		return 0, 0, c.partLog.At(err)
	}
	return min(r.Intact, stored), min(r.Latest, stored), c.partLog.AwaitCommit(ctx, index)
}

// resume returns the group's record after the request, and an index whose commit covers it.
func (c *Groups) resume(group string, epoch uint32, stored uint64) (r protocol.ResumeRecord, index uint64, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if _, err := c.enter(group, epoch); err != nil {
		return r, 0, err
	}
	last, known := c.resumed[group]
	if known && last.Intact < stored {
		return last, c.index, nil
	}
	r = protocol.ResumeRecord{Group: group, LogEpoch: c.partLog.Epoch(), Intact: protocol.NoStop, Latest: protocol.NoStop}
	if last != r {
		c.out = appendResume(c.out[:0], r)
		if _, err := c.append(); err != nil {
			return r, 0, err
		}
		c.setResumed(r)
	}
	return r, c.index, nil
}

// NoteLogEpoch appends a RESUME record for each group whose last one is from another log epoch. end is the offset at
// which the log ended when it was opened. It is called before the partition takes requests.
func (c *Groups) NoteLogEpoch(end uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	epoch := c.partLog.Epoch()
	c.out = c.out[:0]
	for _, group := range slices.Sorted(maps.Keys(c.resumed)) {
		if r := c.resumed[group]; r.LogEpoch != epoch {
			r.LogEpoch, r.Intact, r.Latest = epoch, min(r.Intact, end), end
			c.setResumed(r)
			c.out = appendResume(c.out, r)
		}
	}
	if len(c.out) > 0 {
		_, _ = c.append() // a log that refuses this takes no messages either, so it opens with the same end again
	}
}

// vouch returns a group's record after a seek, with which an operator accepts the offsets up to to. changed is false
// if they were accepted before. The caller holds mu.
func (c *Commits) vouch(group string, to uint64) (r protocol.ResumeRecord, changed bool) {
	r, known := c.resumed[group]
	changed = known && r.Intact < to
	r.Intact, r.Latest = to, max(r.Latest, to)
	return r, changed
}

func appendResume(dst []byte, r protocol.ResumeRecord) []byte {
	return protocol.AppendControl(dst, protocol.ControlResume, nil, r.AppendTo(nil))
}

// setResumed requires mu, or that the table is being restored.
func (c *Commits) setResumed(r protocol.ResumeRecord) {
	if c.resumed == nil {
		c.resumed = make(map[string]protocol.ResumeRecord)
	}
	c.resumed[r.Group] = r
}

// replayResume applies the body of a RESUME record. Outside a restore the table is already up to date.
func (c *Commits) replayResume(body []byte) error {
	var r protocol.ResumeRecord
	if err := r.Decode(body); err != nil || !c.restoring {
		return err
	}
	c.setResumed(r)
	return nil
}

// SaveResumed appends the checkpoint section with each group's last RESUME record. Like Snapshot, it may include
// records after the checkpoint's index.
func (c *Groups) SaveResumed(dst []byte) []byte {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, group := range slices.Sorted(maps.Keys(c.resumed)) {
		r := c.resumed[group]
		dst = checkpoint.AppendPart(dst, r.AppendTo)
	}
	return dst
}

// RestoreResumed loads the section that SaveResumed wrote.
func (c *Groups) RestoreResumed(b []byte) error {
	for section := (checkpoint.Reader{Rest: b}); len(section.Rest) > 0; {
		if err := c.replayResume(section.Part()); err != nil { // a part that is cut short is empty, and so malformed
			return err
		}
	}
	return nil
}
