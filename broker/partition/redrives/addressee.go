package redrives

import (
	"fmt"
	"iter"
	"slices"

	"github.com/millrace-mq/millrace/broker/partition/filters"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/protocol/match"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// Topic is what the marks of redriven frames are checked against.
type Topic struct {
	Name   string
	Queues iter.Seq[Queue]
}

// Queue is a queue of a Topic.
type Queue struct {
	Generation uint32
	Name       string
	Filter     *match.Pattern // nil = none
}

// Admit checks the frames of a publish that are redriven to a particular queue. It refuses them if the topic has no
// such queue, or if that queue's filter excludes them, so that their dead letters stay. A frame for only one queue is
// changed in place, so that its ticket names that queue by its generation. The frames have been verified.
func (t Topic) Admit(frames []byte) error {
	for len(frames) > 0 {
		var f protocol.Frame
		f, frames = txn.CutFrame(frames)
		if err := t.admitFrame(f); err != nil {
			return err
		}
	}
	return nil
}

// admitFrame checks that the queue to which a frame is redriven exists, and passes any other frame. The frame names the
// queue by generation (ID) or by name.
func (t Topic) admitFrame(f protocol.Frame) error {
	prelude := f.Prelude()
	mark := prelude.RedriveMark()
	if mark == protocol.NotRedriven {
		return nil
	}
	if mark == protocol.MarkOnlyGroup { // it is stored as it is; only its partition can check the group
		return nil
	}
	addressee, numbered := prelude.RedrivenTo()
	for q := range t.Queues {
		isAddressee := numbered && q.Generation == addressee || prelude.Names(q.Name)
		if !isAddressee {
			continue
		}
		if q.excludesAny(f) {
			return &protocol.Error{Code: protocol.BadRequest, Hint: "correct the filter, or drop the letter",
				Detail: fmt.Sprintf("the filter of queue %s of %s excludes a redriven job", q.Name, t.Name)}
		}
		if mark != protocol.MarkAllAndName {
			f.SetTicket(flow.Recipient(q.Generation).Ticket())
		}
		return nil
	}
	missing := "with the name that the redriven message is meant for"
	if numbered {
		missing = fmt.Sprintf("of generation %d", addressee)
	}
	return &protocol.Error{Code: protocol.UnknownSubscription, Detail: fmt.Sprintf("topic %s has no queue %s", t.Name, missing)}
}

// excludesAny reports whether a redriven frame has a job that the queue's filter keeps out. The frame would bypass the
// filter, on which the queue's workers rely. The steps of its flows never had to match.
func (q Queue) excludesAny(f protocol.Frame) bool {
	if q.Filter == nil {
		return false
	}
	for it := protocol.Records(f); it.Next(); {
		if headers := it.Record.Headers; !flow.IsStep(headers) && !filters.Accepts(q.Filter, headers) {
			return true
		}
	}
	return false
}

// GroupTickets returns the distinct tickets of the verified frames that are redriven to groups.
func GroupTickets(frames []byte) (tickets []uint64) {
	for len(frames) > 0 {
		var f protocol.Frame
		f, frames = txn.CutFrame(frames)
		if prelude := f.Prelude(); prelude.RedriveMark() == protocol.MarkOnlyGroup {
			tickets = append(tickets, prelude.Ticket)
		}
	}
	slices.Sort(tickets)
	return slices.Compact(tickets)
}
