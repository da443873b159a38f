package consume

import (
	"context"
	"fmt"
	"sort"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/internal/parse"
	"github.com/millrace-mq/millrace/protocol"
)

const historyHelp = "# Reading removed messages\n" +
	"--include-deleted also reads the topic's archive of what retention and compaction removed (topics set TOPIC " +
	"archive=yes). Each message is read once, from the most complete version of its range, and positions cover both " +
	"archive and log. --from-snapshot 2026-11-30 does the same from the oldest message of that day (UTC); if there " +
	"is none, the error lists days that have messages.\n"

// historyFlags are incompatible with -g and --queue.
var historyFlags = []string{"include-deleted", "from-snapshot", "include-queue-only"}

const dateForm = "2006-01-02"

// snapshot returns the position at which the day of --from-snapshot begins. That flag cannot be combined with --from.
func (o *consumeOptions) snapshot() (protocol.Position, error) {
	day, err := parse.Day(o.fromSnapshot)
	if err != nil {
		return protocol.Position{}, cli.Usagef("consume: --from-snapshot: %q is not a day like 2026-11-30", o.fromSnapshot)
	}
	if o.from != "" {
		return protocol.Position{}, cli.Usagef("consume: --from-snapshot and --from cannot be used together")
	}
	return atDay(day), nil
}

func atDay(day time.Time) protocol.Position {
	return protocol.Position{Kind: protocol.PositionTime, Value: uint64(day.UnixNano())}
}

// calendar finds the days on which a topic or its archive has messages.
type calendar struct {
	// before sums the offsets of all partitions at a time. The sum never decreases with time.
	before func(time.Time) (uint64, error)
}

// has reports whether any message was appended on the day, which is so if the offsets at the day's end are higher than
// at its start.
func (k calendar) has(day time.Time) (bool, error) {
	from, err := k.before(day)
	if err != nil {
		return false, err
	}
	to, err := k.before(day.AddDate(0, 0, 1))
	return to > from, err
}

// days lists up to most days that have messages, from the oldest, and reports whether there are more. It finds each
// next day by a binary search for the first day on which the sum of offsets grows.
func (k calendar) days(most int, now time.Time) (list []string, more bool, err error) {
	day := time.Unix(0, 0).UTC()
	last := int(now.Sub(day)/(24*time.Hour)) + 2
	end, err := k.before(day.AddDate(0, 0, last))
	for at := 0; err == nil; {
		var seen uint64
		if seen, err = k.before(day.AddDate(0, 0, at)); err != nil || seen == end {
			break
		}
		if len(list) == most {
			return list, true, nil
		}
		at += sort.Search(last-at, func(i int) bool {
			n, berr := k.before(day.AddDate(0, 0, at+i+1))
			if berr != nil {
				err = berr
			}
			return n > seen
		})
		list = append(list, day.AddDate(0, 0, at).Format(dateForm))
		at++
	}
	return list, false, err
}

// checkSnapshot refuses a --from-snapshot day without messages, and names the days that have some.
func (r *consumption) checkSnapshot(ctx context.Context, cl *client.Client) error {
	topic := r.c.Args[0]
	var partitions []uint32
	if r.o.partition.Given {
		partitions = []uint32{r.o.partition.Number}
	}
	k := calendar{before: func(at time.Time) (sum uint64, err error) {
		list, err := cl.OffsetsWithDeleted(ctx, topic, atDay(at), partitions...)
		for _, it := range list {
			if it.Status != protocol.OK {
				return 0, fmt.Errorf("%s/%d: %w", topic, it.Partition, it.Status)
			}
			sum += it.Offset
		}
		return sum, err
	}}
	day, err := parse.Day(r.o.fromSnapshot)
	if err != nil {
		return err
	}
	if ok, err := k.has(day); ok || err != nil {
		return err
	}
	const most = 10
	days, more, err := k.days(most, r.c.Now())
	if err != nil {
		return err
	}
	otherDays := "it has none from other days either"
	if len(days) > 0 {
		otherDays = "it has messages from " + strings.Join(days, ", ")
		if more {
			otherDays += " and later days"
		}
	}
	return verb.Advised(fmt.Sprintf("OFFSET_OUT_OF_RANGE: %s has no messages from %s; %s", topic, r.o.fromSnapshot, otherDays),
		&protocol.Error{Code: protocol.OffsetOutOfRange})
}

// includeArchive does nothing unless the topic's archive of removed messages is read too. It then moves the start of
// each partition in info back to that of the archive, so that an archived offset is accepted as a starting position.
// With --from-snapshot it first checks that the day has messages.
func (r *consumption) includeArchive(ctx context.Context, cl *client.Client, info *protocol.TopicInfo) error {
	if !r.o.includeDeleted {
		return nil
	}
	if r.o.fromSnapshot != "" {
		if err := r.checkSnapshot(ctx, cl); err != nil {
			return err
		}
	}
	list, err := cl.OffsetsWithDeleted(ctx, info.Name, protocol.Start)
	for _, it := range list {
		if it.Status == protocol.OK && int(it.Partition) < len(info.Partitions) {
			info.Partitions[it.Partition].Start = it.Start
		}
	}
	return err
}
