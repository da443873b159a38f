package client

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/client/internal/group"
	"github.com/millrace-mq/millrace/protocol"
)

// GroupOption configures a Group. Client.JoinGroup returns the errors of all invalid options, joined.
type GroupOption func(*group.Config) error

// GroupHooks report changes to a member's partitions. They are called one at a time and in order, on a
// goroutine of the member with no lock held. Reading, handovers and the member's end wait for them;
// heartbeats and reconnects do not. They may commit; while the member is leaving, a commit ends after
// RequestTimeout at the latest. Nil functions are skipped.
type GroupHooks struct {
	// Assigned is called before the first record of the partitions. A Group.Commit, or a SeekGroup
	// on the same Client, sets where they start.
	Assigned func(topic string, partitions []uint32)

	// Revoking is called before partitions are released, also when the member leaves. Their batches are
	// finished or abandoned by then. The partitions can be committed until it returns.
	Revoking func(topic string, partitions []uint32)

	// Lost is called when partitions turn out to be reassigned or deleted, or when the loop ends without a
	// connection. They can no longer be committed.
	Lost func(topic string, partitions []uint32)
}

// newGroupConfig applies the options to the defaults. It returns all invalid names and options together, so that a
// program sees every mistake at once.
func newGroupConfig(name string, topics []string, opts []GroupOption) (group.Config, error) {
	c := group.Config{Group: name, From: protocol.Start, Patient: true, Credit: 8 << 20, Hold: 5 * time.Minute}
	c.Topics = slices.Compact(slices.Sorted(slices.Values(topics)))
	errs := []error{checkGroup(name, c.Topics...)}
	if n := len(c.Topics); n == 0 || n > protocol.MaxGroupTopics {
		errs = append(errs, &protocol.Error{Code: protocol.BadRequest, Detail: "topics of a member", Actual: uint64(n), Limit: protocol.MaxGroupTopics, Setting: "member_topics"})
	}
	for _, o := range opts {
		errs = append(errs, o(&c))
	}
	if c.Load != nil && c.From.Kind != protocol.PositionStart {
		errs = append(errs, &protocol.Error{Code: protocol.BadRequest,
			Detail: "InitialPosition has no effect with ResumeFrom, whose function says where to start"})
	}
	return c, errors.Join(errs...)
}

// InitialPosition sets where the group starts in partitions without a commit. The default is
// protocol.Start. The position is committed as soon as it is resolved, so that no later message is missed
// without notice. Partitions that are added later, and topics that are created again while the group has
// members, are always read from their start.
//
// [From] sets the start of a read, and [BeginAt] that of a new queue.
func InitialPosition(pos protocol.Position) GroupOption {
	return func(c *group.Config) error {
		c.From = pos
		return nil
	}
}

// ResumeFrom makes Work read each partition from the offset that load returns; Batches refuses it. 0 is the start, but
// holds up a partition in which the group has committed more. key is unique to the group and partition, and changes if
// the topic is created again. load is called for each assigned partition and after each failed call, and is
// retried if it fails. Store the offsets of GroupCallOf with your results; see docs/applications/groups.md.
func ResumeFrom(load func(ctx context.Context, topic string, part uint32, key string) (uint64, error)) GroupOption {
	return func(c *group.Config) error {
		c.Load = load
		if load == nil {
			return &protocol.Error{Code: protocol.BadRequest, Detail: "ResumeFrom: the function is nil"}
		}
		return nil
	}
}

// Instance makes the member static, under a name of at most 200 bytes that is unique in the group and
// stable across restarts. When its loop ends, it does not leave the group: its partitions wait 10 s for
// the next member with that name. Only one Batches can run with the name.
func Instance(name string) GroupOption {
	return func(c *group.Config) error {
		c.Instance = name
		if len(name) > protocol.MaxName {
			return &protocol.Error{Code: protocol.TooLarge, Detail: "instance name", Actual: uint64(len(name)), Limit: protocol.MaxName, Setting: "Instance"}
		}
		return nil
	}
}

// SessionTimeout sets how long the broker waits for a silent member, or for an Instance to return, before
// it reassigns the partitions. It is 1 s to 30 min in whole milliseconds; the default is 6 s, or 10 s with
// Instance. A member sends a heartbeat every third of it, and at least every 2 s, whatever its loop does;
// see MaxHold.
//
// After five sixths of it without an answer, or 5 s if that is less, the member hands out no records and ends
// the context of its handler. It continues once the broker has confirmed its partitions.
func SessionTimeout(d time.Duration) GroupOption {
	return func(c *group.Config) error {
		c.Session = d
		if ms := d.Milliseconds(); ms < protocol.MinSession || ms > protocol.MaxSession {
			return &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("SessionTimeout = %v, must be %v to %v", d, time.Second, 30*time.Minute)}
		}
		return nil
	}
}

// MaxHold sets how long the loop may hold a batch without taking a record or asking for the next batch,
// or a call of Work may take. The default is 5 min, and 0 means no limit. After that the member leaves:
// others continue from the committed offsets, its commits return ErrFenced, and it ends with ErrStuck.
func MaxHold(d time.Duration) GroupOption {
	return func(c *group.Config) error {
		c.Hold = d
		if d < 0 {
			return &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("MaxHold = %v, must not be negative", d)}
		}
		return nil
	}
}

// StopAt stops reading a topic's partitions at the given offsets, indexed by partition. Partitions beyond
// the slice have no end. Batches does not return when all are reached, because other members may still
// hand over partitions; use Client.Committed to detect completion. The offsets also apply to a topic that
// is deleted and created again.
func StopAt(topic string, offsets []uint64) GroupOption {
	return func(c *group.Config) error {
		if c.Stops == nil {
			c.Stops = make(map[string][]uint64)
		}
		c.Stops[topic] = slices.Clone(offsets)
		return nil
	}
}

// ManualCommit turns off automatic commits, leaving only GroupBatch.Commit, GroupBatch.CommitAt and
// Group.Commit. The rest of a batch whose Records ended early is still yielded again; a batch from which
// no record was taken is not. The position at which the group begins is still committed; see [InitialPosition].
func ManualCommit() GroupOption {
	return func(c *group.Config) error {
		c.Manual = true
		return nil
	}
}

// GroupCredit sets how many bytes the broker may send ahead of the loop, from 64 KiB to 1 GiB; the default
// is 8 MiB. The member's partitions share it, with at least 64 KiB each. A single larger frame is still
// delivered.
func GroupCredit(n int) GroupOption {
	return func(c *group.Config) error {
		c.Credit = n
		if n < group.MinCredit || n > 1<<30 {
			return &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("GroupCredit = %d, must be %d to %d", n, group.MinCredit, 1<<30)}
		}
		return nil
	}
}

// WithGroupHooks sets functions to call when partitions are assigned, revoked or lost.
func WithGroupHooks(h GroupHooks) GroupOption {
	return func(c *group.Config) error {
		c.Assigned, c.Revoking, c.Lost = h.Assigned, h.Revoking, h.Lost
		return nil
	}
}
