package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/millrace-mq/millrace/client/internal/group"
	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
)

const (
	maxGroupSetSize     = 1_000_000
	maxGroupConcurrency = 1000 // the members of a group
)

// GroupHandler handles records of a group, and may keep them; see Group.Work. With ResumeFrom, a call can have no
// records. It then stores the offset after dead letters.
type GroupHandler func(ctx context.Context, records []*Record) error

// Work joins the group and calls handler, one call at a time, until ctx ends. A call gets the records that are
// waiting, up to 10,000 or 4 MiB, and no more than the handler manages in about 10 s. The member's partitions share
// each call evenly. The records of a partition are adjacent and in order.
//
//	nil                  commit them, in the background
//	an error or a panic  log it, and repeat them in ever smaller calls, until the failing record is alone
//	RetryIn(d, err)      the same, but a record that is alone waits for d
//	Dead(err)            the same, but a record that is alone becomes a dead letter
//	Snooze, Release      repeat them later, without a failure
//
// A failing record holds up only its partition. A handler that knows which records can never succeed passes them to
// [GroupCall.Dead], which spares the others the repeats. After a call has failed, later ones stay smaller for a while.
//
// A partition has one handler at a time: the handler's context ends before the broker gives a partition of the call to
// another member, also if the connection is cut; see SessionTimeout. Its cause then matches ErrFenced. Only a seek, and
// a new process with the member's Instance name, take a partition without waiting.
//
// When ctx ends, the running call has 30 s to finish, and Work commits, leaves and returns nil. Its errors are those
// that end Batches.
func (g *Group) Work(ctx context.Context, handler GroupHandler) error {
	return g.work(ctx, group.WorkConfig{}, 1, handler)
}

// WorkMany is Work with calls of a chosen size, for example to write large files:
//
//	err := g.WorkMany(ctx, client.SetOptions{Size: 100_000, Wait: 30 * time.Second}, upload)
//
// A call starts when it has Size records, or Wait after its first record; up to a second after it to fill the call from
// a backlog. It also starts at Size KiB, or at 16 MiB if that is more. The member holds those bytes besides its
// GroupCredit. A call must finish within MaxHold. At a stop or a rebalance, records that are still waiting for their
// call go to the next owner.
//
// Concurrency is the number of members to run, each with its own partitions and calls. If one of them fails, all stop.
//
// Errors: BadRequest for invalid options; those of Work.
func (g *Group) WorkMany(ctx context.Context, opts SetOptions, handler GroupHandler) error {
	members := cmp.Or(opts.Concurrency, 1)
	var problem string
	switch {
	case opts.Size < 0 || opts.Size > maxGroupSetSize:
		problem = fmt.Sprintf("Size = %d, must be from 1 to %d", opts.Size, maxGroupSetSize)
	case opts.Wait < 0:
		problem = fmt.Sprintf("Wait = %v, must not be negative", opts.Wait)
	case members < 1 || members > maxGroupConcurrency:
		problem = fmt.Sprintf("Concurrency = %d, must be from 1 to %d", members, maxGroupConcurrency)
	case members > 1 && g.cfg.Instance != "":
		problem = fmt.Sprintf("Concurrency = %d, but only one member can have the Instance name", members)
	default:
		return g.work(ctx, group.WorkConfig{Size: opts.Size, Wait: cmp.Or(opts.Wait, defaultSetWait)}, members, handler)
	}
	return &protocol.Error{Code: protocol.BadRequest, Detail: problem}
}

// work runs that many members until ctx ends or one of them fails.
func (g *Group) work(ctx context.Context, cfg group.WorkConfig, members int, handler GroupHandler) error {
	if handler == nil {
		return &protocol.Error{Code: protocol.BadRequest, Detail: "handler = nil"}
	}
	for _, intercept := range slices.Backward(g.c.intercept.groups) {
		handler = intercept(handler)
	}
	cfg.Handler = func(ctx context.Context, decoded []*wire.Record) error {
		records := make([]*Record, len(decoded))
		for i, r := range decoded {
			records[i] = (*Record)(r)
		}
		return handler(ctx, records)
	}
	if members == 1 {
		return group.Work(ctx, g.c.peer, &g.cfg, cfg, g.enter, g.remove)
	}
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	errs := make([]error, members)
	var running sync.WaitGroup
	for i := range members {
		running.Go(func() {
			defer stop()
			errs[i] = group.Work(ctx, g.c.peer, &g.cfg, cfg, g.enter, g.remove)
		})
	}
	running.Wait()
	return cmp.Or(errs...)
}

// GroupCall describes a call of a GroupHandler.
type GroupCall struct {
	Group string // the group's name

	// Keys has the key of each partition in the call. It is empty without ResumeFrom.
	Keys []string
	// From has, for each key, the offset that must be stored before the call.
	From []uint64
	// To has, for each key, the offset to store with the call's results.
	To []uint64

	// Removed has each range that is gone before these records. Returning nil accepts the loss.
	Removed []RemovedError

	running *group.Call
}

// GroupCallOf returns the call that a GroupHandler's context belongs to, or the zero value for another context.
func GroupCallOf(ctx context.Context) GroupCall {
	running := group.CallOf(ctx)
	if running == nil {
		return GroupCall{}
	}
	call := GroupCall{Group: running.Group, Keys: running.Keys, From: running.From, To: running.To, running: running}
	for _, r := range running.Removed {
		call.Removed = append(call.Removed, RemovedError(r))
	}
	return call
}

// Dead makes dead letters of the records of the call that can never succeed, each with its reason. It writes them
// together, and returns once they are durable. The handler's result then applies to the other records:
//
//	failed := map[*client.Record]error{}
//	for _, rec := range records {
//		if err := apply(rec); err != nil {
//			failed[rec] = err
//		}
//	}
//	return client.GroupCallOf(ctx).Dead(ctx, failed)
//
// If the call is repeated, it comes without those records. With ResumeFrom, call Dead before you store the offsets.
// An entry with a nil error is ignored.
//
// If a letter is not stored, the handler's context ends, and the call fails whatever the handler returns. The zero
// GroupCall, which a handler gets in a unit test, stores nothing and returns [Dead] with the reasons.
func (c GroupCall) Dead(ctx context.Context, failed map[*Record]error) error {
	var list []group.Failure
	var reasons []error
	for rec, err := range failed {
		if err != nil {
			list = append(list, group.Failure{Record: (*wire.Record)(rec), Err: err})
			reasons = append(reasons, err)
		}
	}
	switch {
	case len(list) == 0:
		return nil
	case c.running == nil:
		return Dead(errors.Join(reasons...))
	}
	return c.running.Dead(ctx, list)
}
