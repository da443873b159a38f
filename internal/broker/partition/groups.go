package partition

import (
	"context"

	"github.com/millrace-mq/millrace/internal/broker/partition/commits"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/offset"
)

// Groups returns the partition's consumer groups. The methods in this file are released API.
func Groups(p *Partition) *commits.Groups { return &p.groups }

// Committed is commits.Groups.Committed.
func (p *Partition) Committed(group string) (at uint64, ok bool) { return p.groups.Committed(group) }

// Commit is commits.Groups.Commit.
func (p *Partition) Commit(ctx context.Context, group string, offset uint64) error {
	return p.groups.Commit(ctx, group, offset)
}

// StartCommit is commits.Groups.StartCommit.
func (p *Partition) StartCommit(g protocol.GroupOffset, mode commits.CommitMode, to commits.Committer, item int) {
	p.groups.StartCommit(g, mode, to, item)
}

// Claim is commits.Groups.Claim.
func (p *Partition) Claim(group string, epoch uint32, fence func(error)) (*commits.Claim, error) {
	return p.groups.Claim(group, epoch, fence)
}

// Reposition is commits.Groups.Reposition.
func (p *Partition) Reposition(r *protocol.OwnerRecord, to *uint64) (index uint64, before offset.State, err error) {
	return p.groups.Reposition(r, to)
}

// Owners is commits.Groups.Owners.
func (p *Partition) Owners() []protocol.OwnerRecord { return p.groups.Owners() }

// Knows is commits.Groups.Knows.
func (p *Partition) Knows(group string) bool { return p.groups.Knows(group) }

// FenceOwners is commits.Groups.FenceOwners.
func (p *Partition) FenceOwners(floor uint32) { p.groups.FenceOwners(floor) }

// GroupLag is commits.Groups.Lag.
func (p *Partition) GroupLag(committed uint64) (commits.Lag, error) { return p.groups.Lag(committed) }

// EachGroup is commits.Groups.EachGroup.
func (p *Partition) EachGroup(f func(group string, lag uint64, since int64)) { p.groups.EachGroup(f) }

// GroupState returns a group's position and owner.
func (p *Partition) GroupState(group string) offset.State { return p.groups.State(group) }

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

// GroupEpoch is Commits.Epoch.
func (p *Partition) GroupEpoch(group string) uint32 { return p.groups.Epoch(group) }

// ForgetGroup appends that a group is deleted, as Commits.Forget does.
func (p *Partition) ForgetGroup(group string) (index uint64, err error) {
	return p.groups.Forget(group)
}

// Groups lists the groups that have an entry in the partition.
func (p *Partition) Groups() []*offset.Entry { return p.groups.Entries() }

// HighestOwnerEpoch is the highest owner epoch that any group has had in the partition.
func (p *Partition) HighestOwnerEpoch() uint32 { return p.groups.Spent() }
