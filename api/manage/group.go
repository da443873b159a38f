package manage

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
	"github.com/millrace-mq/millrace/protocol/rpc"
)

// This file describes and deletes consumer groups through a client, for the command line and the HTTP API.

// ErrEmptyGroup means that a group has neither members nor offsets.
var ErrEmptyGroup = errors.New("the group has no members and no offsets")

// DescribeGroup returns the state of a group that exists.
//
// Errors: ErrEmptyGroup; protocol.NoQuorum instead if an unavailable partition may have its offsets; those of the client.
func DescribeGroup(ctx context.Context, cl *client.Client, name string) (protocol.GroupInfo, error) {
	info, err := cl.DescribeGroup(ctx, name)
	if err != nil || len(info.Members)+len(info.Partitions) > 0 {
		return info, err
	}
	if GroupsIncomplete(ctx, cl) {
		return info, &protocol.Error{Code: protocol.NoQuorum, Detail: fmt.Sprintf("group %q was not found, but a partition's leader does not answer", name)}
	}
	return info, ErrEmptyGroup
}

// GroupPhaseName names the phase of a group or of a member.
func GroupPhaseName(p protocol.GroupPhase) string {
	names := [...]string{"empty", "gathering", "reconciling", "stable", "absent", "revoking", "waiting"}
	if int(p) < len(names) {
		return names[p]
	}
	return fmt.Sprintf("phase_%d", p)
}

// GroupLag is the lag of a group in some partitions.
type GroupLag struct {
	Messages   uint64
	Seconds    *float64 // of the partition that is furthest behind; nil = unknown
	Unreadable int      // partitions that are left out
}

// GroupLagOf adds up the lag in partitions.
func GroupLagOf(partitions ...protocol.GroupOwnership) (lag GroupLag) {
	for _, p := range partitions {
		if p.Lag == protocol.LagUnreadable {
			lag.Unreadable++
			continue
		}
		lag.Messages += p.Lag
		seconds := float64(p.LagMillis) / 1000
		if p.LagMillis != protocol.LagUnknownMillis && (lag.Seconds == nil || seconds > *lag.Seconds) {
			lag.Seconds = &seconds
		}
	}
	return lag
}

// Retries of a deletion while the partitions of departed members are being released.
const (
	deletePatience = 2 * time.Second
	deletePause    = 20 * time.Millisecond
)

// DeleteGroup deletes the offsets of a group, and returns the number of partitions that had one. It waits for members that
// have just left.
func DeleteGroup(ctx context.Context, cl *client.Client, name string) (partitions int, err error) {
	// Only the pauses count toward the patience, because each request has its own timeout.
	for paused := time.Duration(0); ; paused += deletePause {
		n, err := cl.DeleteGroup(ctx, name)
		partitions += n
		// Exists means that the group is still in use. If it has no members, they have just left, and waiting helps.
		if !errors.Is(err, protocol.Exists) {
			return partitions, err
		}
		info, derr := cl.DescribeGroup(ctx, name)
		if derr != nil || len(info.Members) > 0 {
			return partitions, err
		}
		if paused >= deletePatience || concurrent.Sleep(ctx, deletePause) != nil {
			return partitions, err
		}
		// The attempt has found the confirmed offsets, and may have deleted some of them.
		if ctx, err = binding.Observe(ctx, raw.Of(cl), protocol.OpGroupDelete, name, ""); err != nil {
			return partitions, rpc.UnknownOutcome(err)
		}
	}
}
