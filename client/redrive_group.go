package client

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// Redrive returns this group's dead letters to it, as Client.Redrive does. o.Into must be empty.
func (g *Group) Redrive(ctx context.Context, o RedriveOptions) (RedriveStats, error) {
	total := RedriveStats{Topics: make(map[string]uint64)}
	var errs []error
	for _, topic := range g.cfg.Topics {
		deadLetters := topic + protocol.DeadLetterSuffix
		if g.c.lacksLetterQueue(ctx, deadLetters) {
			continue
		}
		own := o
		own.OnlyFailed = true
		own.Filter = func(letter *Record) bool {
			return groupOfLetter(letter) == g.cfg.Group && (o.Filter == nil || o.Filter(letter))
		}
		if o.Limit > 0 {
			own.Limit -= total.Redriven
		}
		stats, err := g.c.Redrive(ctx, deadLetters, own)
		errs = append(errs, err)
		total.Redriven += stats.Redriven
		total.Left += stats.Left
		total.Failed += stats.Failed
		for name, n := range stats.Topics {
			total.Topics[name] += n
		}
		if limitReached := o.Limit > 0 && total.Redriven >= o.Limit; limitReached || ctx.Err() != nil {
			break
		}
	}
	return total, errors.Join(errs...)
}

// groupOfLetter returns the name of the consumer group that gave up a record, or "".
func groupOfLetter(letter *Record) string {
	facts, _ := jobwire.SplitDeadLetterHeaders(letter.Headers)
	name, _ := facts.Get(jobwire.HeaderOriginGroup)
	return string(name)
}

// groupInPartition is what checkGroup asks about.
type groupInPartition struct {
	group, topic string
	partition    uint32
}

// checkGroup predicts, in a dry run, that the broker refuses the copy m because a group no longer reads its partition.
// Final answers are cached.
func (r *redrive) checkGroup(ctx context.Context, m *Message, group string) error {
	partition, chosen := m.Partition.Number()
	if !r.o.DryRun || !chosen {
		return nil
	}
	key := groupInPartition{group, m.Topic, partition}
	if err, known := r.groups[key]; known {
		return err
	}
	positions, err := r.c.Committed(ctx, group, m.Topic, partition)
	reads := func(p protocol.GroupStart) bool { return p.Committed != protocol.NoStop || p.Epoch != 0 }
	switch {
	case errors.Is(err, protocol.Denied): // a redrive needs no right on the group
		err = nil
	case err != nil && !isRefusal(err):
		return err
	case err == nil && !slices.ContainsFunc(positions, reads):
		err = &protocol.Error{Code: protocol.UnknownSubscription,
			Detail: fmt.Sprintf("group %q, which gave up this record, no longer reads its partition", group),
			Hint:   fmt.Sprintf("start a member of that group, or give the record to all readers (--into %s)", m.Topic)}
	}
	r.groups[key] = err
	return err
}
