package broker

import (
	"context"
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/broker/commit"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/offset"
)

// Committer is told what became of a commit.
type Committer = commit.Committer

// groupLog is the log of a partition as commits of groups need it.
type groupLog struct {
	*Partition // immutable

	run [1]storage.Entry // guarded by the commits' mu
}

// Append appends OFFSET and OWNER records, and wakes who waits for the end.
func (l *groupLog) Append(records []byte) (uint64, error) {
	l.run[0] = storage.Entry{Run: protocol.Run{Bytes: records}}
	end, err := l.log.AppendMixed(l.run[:], true)
	l.run[0] = storage.Entry{}
	if err != nil {
		return 0, l.at(err)
	}
	l.WakeTail(false)
	return end.Index, nil
}

// At gives err its place.
func (l *groupLog) At(err error) error { return l.at(err) }

// Committed returns the next offset that group wants to read; ok is false when it never
// committed.
func (p *Partition) Committed(group string) (at uint64, ok bool) {
	s := p.GroupState(group)
	if s.Committed == offset.None {
		return 0, false
	}
	return s.Committed, true
}

// GroupState returns how far a group has come in the partition, and who owns it.
//
// Bounds: no allocation; group as ValidGroup says.
func (p *Partition) GroupState(group string) offset.State { return p.commits.State(group) }

// Commit stores the next offset that group, which nobody owns, wants to read.
//
// Durability: durable when it returns nil. Bounds and Errors: those of StartCommit, and ctx's.
func (p *Partition) Commit(ctx context.Context, group string, offset uint64) error {
	w := make(waitingCommit, 1)
	p.StartCommit(protocol.GroupOffset{Group: group, Offset: offset}, w, 0)
	select {
	case err := <-w:
		return err
	case <-ctx.Done():
		return p.at(errors.Join(protocol.UnknownOutcome, ctx.Err()))
	}
}

type waitingCommit chan error

func (w waitingCommit) Committed(_ int, err error) { w <- err }

// StartCommit stores the next offset that a group wants to read, under an owner epoch.
//
// Durability: durable when Committed is called with nil. Bounds: group as ValidGroup says, offset
// at most the visible end, commit.MaxGroups groups; no allocation for a group that has committed before.
// Errors, told to Committed: protocol.Fenced unless epoch is that of the newest OWNER record (0
// while there is none), ErrCommitBeyondEnd, protocol.Quota, those of the log.
func (p *Partition) StartCommit(g protocol.GroupOffset, to Committer, item int) {
	log, err := p.ready()
	if err == nil {
		err = protocol.ValidGroup(g.Group)
	}
	if err != nil {
		to.Committed(item, err)
		return
	}
	if end := log.Visible().Offset; g.Offset > end {
		if err = p.commits.Current(g.Group, g.Epoch); err == nil { // who is fenced is told that
			err = p.at(fmt.Errorf("%w: %w", ErrCommitBeyondEnd, &storage.RangeError{Offset: g.Offset, Start: log.Start(), End: end, Epoch: log.Epoch()}))
		}
		to.Committed(item, err)
		return
	}
	p.commits.Start(g, to, item)
}

// waitDurable returns when the log is durable up to index.
func (p *Partition) waitDurable(ctx context.Context, index uint64) error {
	woken := make(chan struct{}, 1)
	w := &Waiter{Wake: func() { woken <- struct{}{} }}
	for {
		now, err := p.DurableIndex()
		if now >= index {
			return nil
		}
		if err != nil {
			return err
		}
		parked, err := p.AwaitDurable(w, index)
		if err != nil {
			return err
		}
		if !parked {
			continue
		}
		select {
		case <-woken:
		case <-ctx.Done():
			p.LeaveDurable(w)
			return p.at(errors.Join(protocol.UnknownOutcome, ctx.Err()))
		}
	}
}
