// Package commits stores the committed offsets and the owners of a partition's consumer groups, with the offsets that
// open transactions hold for them.
//
// Commits are batched: while one OFFSET record is in flight, Commits keeps only the last position of each group, and
// appends them as one record when the first is committed.
//
// A deleted group leaves its epoch in the partition. If epochs restarted at 1, a suspended former member could commit
// for a new group of the same name. Groups expire as a whole, because expiry by partition would remove a running
// consumer's position in a quiet one.
package commits

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/partition/env"
	"github.com/millrace-mq/millrace/broker/partition/log/appender"
	"github.com/millrace-mq/millrace/broker/partition/log/partlog"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/offset"
)

// Node is what the groups of all partitions share. It is safe for concurrent use.
type Node struct {
	*env.Node

	rosters atomic.Pointer[clusterapi.RosterStore] // nil = there are no classic groups

	mu     sync.Mutex
	logged map[string]int64 // guarded by mu: steady time at which a refusal was last logged, by the name of the limit
}

// FenceByRosters makes the partitions refuse commits that bypass the coordinator of a running classic group.
func (n *Node) FenceByRosters(store clusterapi.RosterStore) { n.rosters.Store(&store) }

// Groups is the consumer groups of a partition. It extends Commits, and is safe for concurrent use after Attach.
type Groups struct {
	Commits
	partLog   *partlog.Log
	producers Producers
}

// Producers knows which transactions are open in the partition.
type Producers interface {
	// IsOpen reports whether a producer has an open transaction. Only the replay calls it.
	IsOpen(txn.Producer) bool
	// WhileOpen calls f and keeps the producer's transaction from ending meanwhile, or returns why none is open.
	WhileOpen(p txn.Producer, f func() error) error
}

// Attach connects a zero Groups to its partition: the log that it appends to, and the partition's part of the node's
// table of offsets. It notes the time, because a group without known activity counts as idle since then.
func (c *Groups) Attach(n *Node, log *partlog.Log, a *appender.Appender, producers Producers) {
	c.Init(&groupLog{Log: log, appender: a}, n.Offsets.Partition(log.Topic.ID(), log.Number), &n.Counts.Commits, &n.Counts.CommitRecords)
	c.node, c.partLog, c.producers = n, log, producers
	c.memory = log.Memory
	c.logStart = log.StreamStart
	c.opened = n.Clock.Steady()
}

// groupLog is the partition's CommitLog.
type groupLog struct {
	*partlog.Log
	appender *appender.Appender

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
	l.WakeTail(false) // wakes the readers, without serving one on this goroutine
	return end.Index, nil
}

// Committed returns the next offset that group wants to read, if it has committed one.
func (c *Groups) Committed(group string) (at uint64, ok bool) {
	s := c.State(group)
	if s.Committed == offset.None {
		return 0, false
	}
	return s.Committed, true
}

// Commit is StartCommit for a group without an owner, and waits for the result.
func (c *Groups) Commit(ctx context.Context, group string, offset uint64) error {
	w := make(waitingCommit, 1)
	c.StartCommit(protocol.GroupOffset{Group: group, Offset: offset}, AnyOffset, w, 0)
	select {
	case err := <-w:
		return err
	case <-ctx.Done():
		return c.partLog.At(errors.Join(protocol.UnknownOutcome, ctx.Err()))
	}
}

type waitingCommit chan error

func (w waitingCommit) Committed(_ int, err error) { w <- err }

// StartCommit starts the commit of a group's offset, and reports the result by calling to.Committed with item; see
// Commits.start. It refuses a group that is run by Kafka members with their own assignor, whose commits must go through
// the group's coordinator.
func (c *Groups) StartCommit(g protocol.GroupOffset, mode CommitMode, to Committer, item int) {
	if err := c.CheckNotClassic(g.Group); err != nil {
		to.Committed(item, err)
		return
	}
	c.startCommit(g, "", mode, to, item)
}

// NoteStart commits the offset at which a member begins to read, if its group has no commit yet. Otherwise the group would
// begin at the start of the partition again, and never learn what was removed meanwhile.
func (c *Groups) NoteStart(g protocol.GroupOffset) {
	if _, has := c.Committed(g.Group); !has {
		c.StartCommit(g, Monotonic, unawaitedCommit{}, 0)
	}
}

// unawaitedCommit is the Committer of NoteStart. After a failure the member can still read, and the next member tries
// again.
type unawaitedCommit struct{}

func (unawaitedCommit) Committed(int, error) {}

// startCommit validates a commit and adds it to the next batch, with an optional metadata text. The result, even an
// immediate refusal, is reported by calling to.Committed with item.
func (c *Groups) startCommit(g protocol.GroupOffset, metadata string, mode CommitMode, to Committer, item int) {
	if err := c.checkCommit(g); err != nil {
		to.Committed(item, err)
		return
	}
	c.start(g, metadata, mode, to, item)
}

// checkCommit validates a group's name and offset.
func (c *Groups) checkCommit(g protocol.GroupOffset) error {
	if _, err := c.partLog.Ready(); err != nil {
		return err
	}
	if err := protocol.ValidGroup(g.Group); err != nil {
		return err
	}
	return c.CheckOffset(g)
}

// CheckOffset refuses a commit beyond the end of the log, which would make the group skip messages that are not
// published yet. If the committer no longer owns the partition, it is told that instead. The partition must be
// available.
func (c *Groups) CheckOffset(g protocol.GroupOffset) error {
	end := c.partLog.Storage.Visible().Offset
	if g.Offset <= end {
		return nil
	}
	if err := c.Current(g.Group, g.Epoch); err != nil { // fencing takes precedence
		return err
	}
	return c.partLog.At(fmt.Errorf("%w: %w", code.ErrCommitBeyondEnd, &storage.RangeError{Offset: g.Offset, Start: c.partLog.Start(), End: end, Epoch: c.partLog.Epoch()}))
}

// Claim is Commits.Claim that fails if the partition is unavailable.
func (c *Groups) Claim(group string, epoch uint32, fence func(error)) (*Claim, error) {
	if _, err := c.partLog.Ready(); err != nil {
		return nil, err
	}
	if err := protocol.ValidGroup(group); err != nil {
		return nil, err
	}
	return c.Commits.Claim(group, epoch, fence)
}

// Reposition gives the partition to the member of a group that r names, moves the group to the offset to, or both; see
// Commits.Own. It first checks that the partition is available on this node.
func (c *Groups) Reposition(r *protocol.OwnerRecord, to *uint64) (index uint64, before offset.State, err error) {
	if _, err := c.partLog.Ready(); err != nil {
		return 0, before, err
	}
	return c.Own(r, to)
}

// Begin appends the OWNER record r together with the group's first position in the partition. Reposition treats a
// record without a member as a seek and gives it a new epoch, but Begin keeps the epoch of r.
func (c *Groups) Begin(r *protocol.OwnerRecord, start uint64) (index uint64, err error) {
	if _, err := c.partLog.Ready(); err != nil {
		return 0, err
	}
	index, _, err = c.own(r, &start, false)
	return index, err
}

// Owners lists the groups in which a member owns the partition.
func (c *Groups) Owners() (list []protocol.OwnerRecord) {
	_, all := c.Snapshot()
	for i := range all {
		if all[i].Member != 0 {
			list = append(list, all[i])
		}
	}
	return list
}

// Knows reports whether a group has committed in or owned the partition.
func (c *Groups) Knows(group string) bool {
	s := c.State(group)
	return s.Committed != offset.None || s.Owner.Epoch != 0
}

// CheckNotClassic refuses a direct commit for a classic group that may be reading this partition. In such a group, a
// Kafka member assigns the partitions itself and no owner is recorded here, so owner epochs cannot fence an outside
// commit. No lock of the partition may be held.
func (c *Groups) CheckNotClassic(group string) error {
	store := c.node.rosters.Load()
	if store == nil || !(*store).Roster(group).Reads(c.partLog.Topic.Name()) || c.State(group).Owner.Member != 0 {
		return nil
	}
	return &protocol.Error{Code: protocol.Fenced, Detail: fmt.Sprintf("group %q has Kafka members that use a custom assignor", group),
		Hint: "use another group, or stop those members"}
}
