package client

import (
	"context"
	"slices"

	"github.com/millrace-mq/millrace/client/internal/group"
	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
)

// GroupHandler handles records of a group; see Group.Work. They are valid until it returns. With ResumeFrom, a
// call without records stores the offset after a dead letter.
type GroupHandler func(ctx context.Context, records []*Record) error

// Work joins the group and calls handler, one call at a time, until ctx ends. A call gets the records that are
// waiting in all of the member's partitions, up to 10,000 or 4 MiB. Those of a partition are adjacent and in order.
//
//	nil                  commit them, in the background
//	an error or a panic  log it, and repeat them in ever smaller calls, until the failing record is alone
//	RetryIn(d, err)      the same, but a record that is alone waits for d
//	Dead(err)            the same, but a record that is alone becomes a dead letter
//	Snooze, Release      repeat them later, without a failure
//
// A failing record holds up only its partition. The handler's context ends if a partition of the call is lost.
// When ctx ends, the running call has 30 s to finish, and Work commits, leaves and returns nil. Its errors are
// those that end Batches. See docs/reference/groups.md.
func (g *Group) Work(ctx context.Context, handler GroupHandler) error {
	if handler == nil {
		return &protocol.Error{Code: protocol.BadRequest, Detail: "handler = nil"}
	}
	for _, intercept := range slices.Backward(g.c.intercept.groups) {
		handler = intercept(handler)
	}
	var records []*Record // the handler may reorder it, so each call fills it again
	call := func(ctx context.Context, decoded []*wire.Record) error {
		records = slices.Grow(records[:0], len(decoded))[:len(decoded)]
		for i, r := range decoded {
			records[i] = (*Record)(r)
		}
		return handler(ctx, slices.Clip(records))
	}
	return group.Work(ctx, g.c.peer, &g.cfg, call, g.enter, g.remove)
}

// GroupCall describes a call of a GroupHandler. Its fields are:
//
//	Group     the group's name
//	Keys      with ResumeFrom, the key of each partition in the call
//	From, To  for each key, the offset that must be stored before the call, and the one to store with its results
//	Removed   a RemovedError for each range that is gone before these records; returning nil accepts the loss
type GroupCall = group.Call

// GroupCallOf returns the call that a GroupHandler's context belongs to, or the zero value for another context.
func GroupCallOf(ctx context.Context) GroupCall { return group.CallOf(ctx) }
