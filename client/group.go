package client

import (
	"context"
	"errors"
	"iter"

	"github.com/millrace-mq/millrace/client/internal/group"
	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
)

// ErrFenced reports that this member no longer owns a partition, or may not. The next owner continues from
// the committed offset. It matches protocol.Fenced.
var ErrFenced = group.ErrFenced

// ErrStuck reports that a loop held a batch for longer than MaxHold, so its member left the group.
var ErrStuck = group.ErrStuck

// CommitError reports that a commit failed or has an unknown outcome.
//
// It matches ErrFenced if the member no longer owns the partition, and protocol.UnknownOutcome if the
// commit was sent without a response. Its fields are:
//
//	Topic, Partition  the partition of the commit
//	Epoch             the member's owner epoch, or 0 if it is not the owner
//	Offset            the offset to commit
//	Sent              true if the outcome is unknown, false if it certainly had no effect
//	Err               ErrFenced, another broker error, the context's error, or ErrClosed
type CommitError = group.CommitError

// Group is a consumer group. Its members share the partitions of topics, one member reads each partition
// in order, and the broker stores the committed offsets.
//
//	g, err := c.JoinGroup("billing", []string{"orders"})
//	err = g.Work(ctx, func(ctx context.Context, records []*client.Record) error { … })
//
// A Group is safe for concurrent use. Each call of Work or Batches is a separate member with its own connection.
type Group struct {
	// immutable
	c   *Client
	cfg group.Config
}

// JoinGroup returns a Group that reads 1 to protocol.MaxGroupTopics topics. It sends nothing: a member
// joins when Work or Batches starts and leaves when it ends. Missing topics are created on joining if the broker
// allows it. If a topic is deleted later, members wait for it to return.
//
// Errors: BadName, BadRequest and all invalid options, joined.
func (c *Client) JoinGroup(name string, topics []string, opts ...GroupOption) (*Group, error) {
	cfg, err := newGroupConfig(name, topics, opts)
	if err != nil {
		return nil, err
	}
	cfg.Drain, cfg.Name = c.peer.RequestTimeout, c.peer.Name
	if cfg.Name == defaultName { // an operator could not tell the members apart
		cfg.Name = defaultHolder()
	}
	return &Group{c: c, cfg: cfg}, nil
}

// Batches joins the group and yields this member's batches until ctx ends. A batch is what waits in one
// partition under one owner epoch. It is valid until the next iteration, and its records may be kept. GroupCredit
// limits how much is read ahead.
//
// Asking for the next batch commits, in the background, the records that the loop over
// GroupBatch.Records has finished. The record at which it breaks or returns, and those after it, become the
// partition's next batch unless the program committed past them. Delivery is at least once: if the
// member dies, records after the last commit are processed again. GroupBatch.Commit, GroupBatch.CommitAt
// and Group.Commit commit synchronously, with or without ManualCommit.
//
// When a partition moves to another member, its current batch ends before the next record. The move
// waits until the loop asks for the next batch, for up to 5 min. After that, the batch's commit returns
// ErrFenced and the next owner reads it again. Other partitions keep their owners. A member whose session
// times out is removed from the group: its commits in reassigned partitions return ErrFenced, and it joins
// again. See GroupHooks.
//
// Lost connections and transient errors are retried. A member that reconnects in time keeps its
// partitions.
//
// When ctx ends, the current batch is finished, commits are awaited for up to RequestTimeout, and the
// member leaves so that others take over immediately (unless it has an Instance name). Breaking out of the
// loop does not commit the current batch; call Commit first if it was processed.
//
// The loop may continue after a *CorruptError (unreadable records) or a *RemovedError (records removed by
// retention or a trim). Both come after the preceding records, and continuing after a *CorruptError
// commits its range. Other errors end the iterator: the context's error, ErrClosed, ErrStuck,
// protocol.Exists (another process has the Instance name), protocol.UnknownTopic, protocol.Denied,
// protocol.Quota, and protocol.Unsupported for an unknown codec.
func (g *Group) Batches(ctx context.Context) iter.Seq2[*GroupBatch, error] {
	return func(yield func(*GroupBatch, error) bool) {
		for b, err := range group.Batches(ctx, g.c.peer, &g.cfg, g.enter, g.remove) {
			if removed, ok := errors.AsType[*wire.RemovedError](err); ok {
				err = (*RemovedError)(removed)
			}
			if !yield((*GroupBatch)(b), err) {
				return
			}
		}
	}
}

// enter registers a running member, so that Group.Commit and Client.SeekGroup can find the owner of a partition.
func (g *Group) enter(m *group.Member) {
	g.c.mu.Lock()
	defer g.c.mu.Unlock()
	if g.c.members == nil {
		g.c.members = make(map[*group.Member]*Group)
	}
	g.c.members[m] = g
}

func (g *Group) remove(m *group.Member) {
	g.c.mu.Lock()
	defer g.c.mu.Unlock()
	delete(g.c.members, m)
}

// findMember returns a running member that matches, or nil. matches is called with mu held.
func (c *Client) findMember(matches func(*group.Member, *Group) bool) *group.Member {
	c.mu.Lock()
	defer c.mu.Unlock()
	for m, g := range c.members {
		if matches(m, g) {
			return m
		}
	}
	return nil
}

// Commit commits the next offset to read in a partition that a member of this Group owns, and waits until
// it is as durable as the topic. The offset may be lower than an earlier commit. In GroupHooks.Assigned it
// also sets where reading starts, and in GroupHooks.Revoking it makes a final commit.
//
// It uses the epoch of the partition's current batch, or the current epoch if the loop holds no such
// batch. It can therefore undo a seek that happened after the records were read. To commit records of a
// batch, prefer GroupBatch.Commit and CommitAt.
//
// A failure is a *CommitError.
func (g *Group) Commit(ctx context.Context, topic string, partition uint32, offset uint64) error {
	owner := g.c.findMember(func(m *group.Member, of *Group) bool { return of == g && m.Owns(topic, partition) })
	if owner == nil {
		return &CommitError{Topic: topic, Partition: partition, Offset: offset, Err: ErrFenced}
	}
	return owner.Commit(ctx, topic, partition, offset)
}

// GroupBatch is a range of records of one partition that this member owns. It holds at most 1 MiB after
// decompression, or one larger record.
//
// Records works until the loop asks for the next batch. Commit, CommitAt, End and Held may also be called later,
// from any goroutine.
type GroupBatch group.Batch

func (b *GroupBatch) in() *group.Batch { return (*group.Batch)(b) }

// Topic returns the batch's topic.
func (b *GroupBatch) Topic() string { return b.in().Topic() }

// Partition returns the batch's partition.
func (b *GroupBatch) Partition() uint32 { return b.in().Partition() }

// Epoch returns the owner epoch of the batch. It rises with each change of owner, so it can serve as a
// fencing token for external systems.
func (b *GroupBatch) Epoch() uint32 { return b.in().Epoch() }

// First is the first offset of the batch.
func (b *GroupBatch) First() uint64 { return b.in().First() }

// End returns the offset after the batch, which Commit commits. It decreases if Records ends early.
func (b *GroupBatch) End() uint64 { return b.in().End() }

// Held reports whether this member still owns the partition and has not been asked to release it. Once it is
// false, it stays false.
func (b *GroupBatch) Held() bool { return b.in().Held() }

// Records yields the records in offset order. It ends early if the batch is no longer Held, or if the broker
// does not answer; see SessionTimeout. If the loop breaks or returns, the current record and the later ones come
// again. Records continues after the context of Batches has ended, so a loop that must stop promptly checks that
// context before each record. The records may be kept.
func (b *GroupBatch) Records() iter.Seq[*Record] {
	return func(yield func(*Record) bool) {
		for r := range b.in().Records() {
			if !yield((*Record)(r)) {
				return
			}
		}
	}
}

// Commit commits the end of the batch under its epoch, and waits until that is as durable as the topic. A
// failure is a *CommitError, which matches ErrFenced if the member has lost the partition.
func (b *GroupBatch) Commit(ctx context.Context) error { return b.in().Commit(ctx) }

// CommitAt is Commit for a next offset to read between First and End. It uses the batch's epoch, so it
// cannot undo a later seek or reassignment. An offset outside the batch is protocol.BadRequest.
func (b *GroupBatch) CommitAt(ctx context.Context, offset uint64) error {
	return b.in().CommitAt(ctx, offset)
}

// checkGroup validates the names of a group and its topics.
func checkGroup(name string, topics ...string) error {
	errs := []error{protocol.ValidGroup(name)}
	for _, t := range topics {
		errs = append(errs, protocol.ValidTopic(t))
	}
	return errors.Join(errs...)
}
