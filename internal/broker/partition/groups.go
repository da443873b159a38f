package partition

import (
	"context"
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/internal/broker/partition/appender"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/offset"
)

// groupLog is the partition's CommitLog.
type groupLog struct {
	*Partition // immutable

	run [1]storage.Entry // guarded by Commits.mu
}

// Append appends OFFSET and OWNER records and wakes readers.
func (l *groupLog) Append(records []byte) (uint64, error) {
	l.run[0] = storage.Entry{Run: protocol.Run{Bytes: records}}
	end, err := l.appender.Append(appender.State, true, l.run[:]...)
	l.run[0] = storage.Entry{}
	if err != nil {
		return 0, err
	}
	l.WakeTail(false)
	return end.Index, nil
}

// At adds the topic and partition to err.
func (l *groupLog) At(err error) error { return l.served.At(err) }

// Committed returns the next offset that group wants to read, if it has committed one.
func (p *Partition) Committed(group string) (at uint64, ok bool) {
	s := p.GroupState(group)
	if s.Committed == offset.None {
		return 0, false
	}
	return s.Committed, true
}

// GroupState returns a group's position and owner.
func (p *Partition) GroupState(group string) offset.State { return p.commits.State(group) }

// Commit is StartCommit for a group without an owner, and waits for the result.
func (p *Partition) Commit(ctx context.Context, group string, offset uint64) error {
	w := make(waitingCommit, 1)
	p.StartCommit(protocol.GroupOffset{Group: group, Offset: offset}, AnyOffset, w, 0)
	select {
	case err := <-w:
		return err
	case <-ctx.Done():
		return p.served.At(errors.Join(protocol.UnknownOutcome, ctx.Err()))
	}
}

type waitingCommit chan error

func (w waitingCommit) Committed(_ int, err error) { w <- err }

// StartCommit validates g and starts its commit; see Commits.Start.
func (p *Partition) StartCommit(g protocol.GroupOffset, mode CommitMode, to Committer, item int) {
	if err := p.checkNotClassic(g.Group); err != nil {
		to.Committed(item, err)
		return
	}
	p.startCommit(g, "", mode, to, item)
}

func (p *Partition) startCommit(g protocol.GroupOffset, metadata string, mode CommitMode, to Committer, item int) {
	if err := p.checkCommit(g); err != nil {
		to.Committed(item, err)
		return
	}
	p.commits.start(g, metadata, mode, to, item)
}

// checkCommit validates a group's name and offset.
func (p *Partition) checkCommit(g protocol.GroupOffset) error {
	log, err := p.served.Ready()
	if err != nil {
		return err
	}
	if err := protocol.ValidGroup(g.Group); err != nil {
		return err
	}
	end := log.Visible().Offset
	if g.Offset <= end {
		return nil
	}
	if err := p.commits.Current(g.Group, g.Epoch); err != nil { // fencing takes precedence
		return err
	}
	return p.served.At(fmt.Errorf("%w: %w", code.ErrCommitBeyondEnd, &storage.RangeError{Offset: g.Offset, Start: p.Start(), End: end, Epoch: p.Epoch()}))
}

// Claim is Commits.Claim on a partition that is served.
func (p *Partition) Claim(group string, epoch uint32, fence func(error)) (*Claim, error) {
	if _, err := p.served.Ready(); err != nil {
		return nil, err
	}
	if err := protocol.ValidGroup(group); err != nil {
		return nil, err
	}
	return p.commits.Claim(group, epoch, fence)
}

// Own appends an OWNER record.
func (p *Partition) Own(r *protocol.OwnerRecord) (index uint64, err error) {
	index, _, err = p.Reposition(r, nil)
	return index, err
}

// OwnFrom is Own, and also sets the group's position.
func (p *Partition) OwnFrom(r *protocol.OwnerRecord, to uint64) (index uint64, err error) {
	index, _, err = p.Reposition(r, &to)
	return index, err
}

// Reposition is Commits.Own on a partition that is served.
func (p *Partition) Reposition(r *protocol.OwnerRecord, to *uint64) (index uint64, before offset.State, err error) {
	if _, err := p.served.Ready(); err != nil {
		return 0, before, err
	}
	return p.commits.Own(r, to)
}

// Owners lists the groups in which a member owns the partition.
func (p *Partition) Owners() (list []protocol.OwnerRecord) {
	_, all := p.commits.Snapshot()
	for i := range all {
		if all[i].Member != 0 {
			list = append(list, all[i])
		}
	}
	return list
}

// GroupEpoch is Commits.Epoch.
func (p *Partition) GroupEpoch(group string) uint32 { return p.commits.Epoch(group) }

// Knows reports whether a group has committed in or owned the partition.
func (p *Partition) Knows(group string) bool {
	s := p.GroupState(group)
	return s.Committed != offset.None || s.Owner.Epoch != 0
}

// ForgetGroup appends that a group is deleted, as Commits.Forget does.
func (p *Partition) ForgetGroup(group string) (index uint64, err error) {
	return p.commits.Forget(group)
}

// Groups lists the groups that have an entry in the partition.
func (p *Partition) Groups() []*offset.Entry { return p.commits.Entries() }

// HighestOwnerEpoch is the highest owner epoch that any group has had in the partition.
func (p *Partition) HighestOwnerEpoch() uint32 { return p.commits.Spent() }
