package jobs

import (
	"cmp"
	"context"
	"iter"
	"math"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// DuePosition is the place of a delayed batch among those of its topic. The zero value precedes all.
type DuePosition struct {
	Due       uint64 // ns since 1970
	Partition uint32
	Ticket    uint64
}

func (a DuePosition) compare(b DuePosition) int {
	return cmp.Or(cmp.Compare(a.Due, b.Due), cmp.Compare(a.Partition, b.Partition), cmp.Compare(a.Ticket, b.Ticket))
}

// Delayed is a delayed batch of a partition.
type Delayed struct {
	jobwire.Delayed
	Partition uint32
}

// Position returns the batch's place in the order of ByDue.
func (d *Delayed) Position() DuePosition { return DuePosition{d.Due, d.Partition, d.Index} }

// Record returns the first message, which is incomplete if the batch is Truncated.
func (d *Delayed) Record() (r protocol.Record) {
	r.Headers = protocol.Headers(d.Headers)
	if d.HasKey {
		r.Key = []byte(d.Key)
	}
	if d.HasValue {
		r.Value = []byte(d.Value)
	}
	return r
}

// dueCursor is the unread part of one partition's page.
type dueCursor struct {
	next jobwire.DelayedPeek
	page jobwire.DelayedPage
}

func (c *dueCursor) head() Delayed { return Delayed{c.page.Items[0], c.next.Partition} }

// ByDue lists the delayed batches of some partitions after a position, the earliest first. Each partition lists its own
// in that order, so ByDue merges their pages.
func ByDue(ctx context.Context, cl *client.Client, topic string, partitions []uint32, after DuePosition) iter.Seq2[Delayed, error] {
	return func(yield func(Delayed, error) bool) {
		// cursors has one entry for each partition with batches left, sorted by their next batch. add fetches a cursor's
		// next page if needed, and inserts the cursor unless it is exhausted.
		var cursors []*dueCursor
		add := func(c *dueCursor) error {
			if len(c.page.Items) == 0 && c.page.More {
				if err := raw.Of(cl).Ask(ctx, protocol.OpSchedulePeek, topic, &c.next, &c.page); err != nil {
					return err
				}
			}
			if len(c.page.Items) > 0 {
				at, _ := slices.BinarySearchFunc(cursors, c, func(a, b *dueCursor) int {
					x, y := a.head(), b.head()
					return x.Position().compare(y.Position())
				})
				cursors = slices.Insert(cursors, at, c)
			}
			return nil
		}
		for _, n := range partitions {
			// Small first pages bound the memory for a topic with many partitions.
			next := jobwire.DelayedPeek{Partition: n, Due: after.Due, Limit: uint32(min(1+400/len(partitions), jobwire.MaxDelayed))}
			// Batches with the same due time are ordered by partition and ticket. In an earlier partition, all of that
			// time have been listed.
			if n < after.Partition {
				next.Index = math.MaxUint64
			} else if n == after.Partition {
				next.Index = after.Ticket
			}
			if err := add(&dueCursor{next, jobwire.DelayedPage{More: true}}); err != nil {
				yield(Delayed{}, err)
				return
			}
		}
		// Yield the earliest batch, advance its cursor, and insert that cursor again.
		for len(cursors) > 0 {
			c := cursors[0]
			d := c.head()
			if !yield(d, nil) {
				return
			}
			cursors, c.page.Items = cursors[1:], c.page.Items[1:]
			c.next.Due, c.next.Index, c.next.Limit = d.Due, d.Index, jobwire.MaxDelayed
			if err := add(c); err != nil {
				yield(Delayed{}, err)
				return
			}
		}
	}
}

// ReadDelayed returns a ticket and its complete first message, which is nil if the batch has no readable one.
func ReadDelayed(ctx context.Context, cl *client.Client, topic string, partition uint32, ticket uint64) (d jobwire.Delayed, first *protocol.Record, err error) {
	var frame protocol.Frame
	page := jobwire.DelayedPage{More: true}
	// The frame can be larger than a response, so it is read in parts.
	for from := uint32(0); page.More && from < protocol.MaxDataFrame; from += jobwire.DelayedPart {
		request := jobwire.DelayedRead{Partition: partition, Index: ticket, From: from}
		if err := raw.Of(cl).Ask(ctx, protocol.OpScheduleRead, topic, &request, &page); err != nil {
			return d, nil, err
		}
		for _, d = range page.Items {
			frame = append(frame, d.Value...)
		}
	}
	if _, err := protocol.CheckStored(frame, protocol.MaxDataFrame); err != nil {
		return d, nil, err
	}
	records := protocol.Records(frame)
	if !records.Next() {
		return d, nil, records.Err()
	}
	return d, &records.Record, nil
}

// Scheduled is a ticket of a partition.
type Scheduled struct {
	protocol.ScheduleItem
	Partition uint32
}

// ByTicket lists the delayed batches after a ticket, in the partitions that view does not skip. Unless before is zero,
// it lists only those that are due earlier.
func ByTicket(ctx context.Context, cl *client.Client, view *manage.Availability, topic string, partitions []uint32, after protocol.Ticket, before time.Time) iter.Seq2[Scheduled, error] {
	return func(yield func(Scheduled, error) bool) {
		for _, n := range partitions {
			if n < after.Partition || view.Skip(topic, n) {
				continue
			}
			filter := client.ScheduleFilter{Before: before}
			if n == after.Partition {
				filter.After = after.Index
			}
			for item, err := range cl.Scheduled(ctx, topic, n, filter) {
				if !yield(Scheduled{item, n}, err) || err != nil {
					return
				}
			}
		}
	}
}
