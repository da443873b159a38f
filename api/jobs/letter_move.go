package jobs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

// LetterTally is the count of a selection that precedes a redrive or a drop. It also records which letters were counted, so
// that the move leaves out letters that have died since.
type LetterTally struct {
	Selected uint64            // up to the limit of Count, or more if a redrive has passed over letters
	Newest   time.Time         // when the last of those died
	Queues   map[string]uint64 // the counted letters by Letter.FailedIn, for up to maxQueues

	selection LetterSelection
	topics    map[string]*counted
}

// counted bounds the letters of one topic that were counted.
type counted struct {
	letters uint64
	ends    map[uint32]uint64 // by partition
	newest  time.Time         // a topic that is created again has the same offsets
	cut     bool              // counting stopped at the limit, so the bounds do not apply
}

// has reports whether d already existed when the letters were counted.
func (c *counted) has(d *Letter) bool {
	return c.cut || d.Address.Offset < c.ends[d.Address.Partition] && !d.DiedAt().After(c.newest)
}

// maxQueues bounds LetterTally.Queues.
const maxQueues = 20

var errLimitReached = errors.New("the limit was reached")

// Count counts the selected letters before a redrive or drop, up to limit; 0 means all. The result also records how far
// each partition was read, so that LetterTally.Move leaves out letters that die later.
func (s LetterSelection) Count(ctx context.Context, limit uint64) (*LetterTally, error) {
	t := &LetterTally{Queues: map[string]uint64{}, selection: s, topics: map[string]*counted{}}
	limit = cmp.Or(limit, math.MaxUint64)
	// Each topic is counted up to the whole limit, because the letters of the topics before it may be refused.
	for _, topic := range s.Topics {
		c, one := &counted{ends: map[uint32]uint64{}}, s
		t.topics[topic], one.Topics = c, []string{topic}
		err := one.Each(ctx, func(d *Letter) error {
			if t.Selected < limit {
				t.Selected++
				t.Newest = later(t.Newest, d.DiedAt())
			}
			// Beyond maxQueues names, only those that are already listed are counted.
			if name := d.FailedIn(); name != "" && (len(t.Queues) < maxQueues || t.Queues[name] > 0) {
				t.Queues[name]++
			}
			c.ends[d.Address.Partition] = d.Address.Offset + 1
			c.newest = later(c.newest, d.DiedAt())
			if c.letters++; c.letters == limit {
				return errLimitReached
			}
			return nil
		})
		if c.cut = errors.Is(err, errLimitReached); err != nil && !c.cut {
			return nil, err
		}
	}
	return t, nil
}

// Move redrives the counted letters, or drops them. Only letters that it moves count toward o.Limit. The statistics are
// valid after an error too, and count dropped letters as Redriven.
func (t *LetterTally) Move(ctx context.Context, redrive bool, o client.RedriveOptions) (total client.RedriveStats, err error) {
	s, left := t.selection, cmp.Or(o.Limit, math.MaxUint64)
	var reached uint64
	for _, topic := range s.Topics {
		c := t.topics[topic]
		// A failure in one topic does not stop the others, unless ctx has ended.
		if c.letters == 0 || left == 0 || err != nil && ctx.Err() != nil {
			continue
		}
		o.Limit = min(c.letters, left)
		var d Letter // Match moves it to the heap, so the letters share it
		o.Filter = func(r *client.Record) bool {
			d = LetterOf(r)
			if !c.has(&d) || !s.Only.allow(d.Address) || !s.Match(&d) {
				return false
			}
			// After refused letters, the move reaches letters beyond those that Count has selected, so the tally is raised.
			reached++
			t.Selected, t.Newest = max(t.Selected, reached), later(t.Newest, d.DiedAt())
			return true
		}
		stats, failure := moveFrom(ctx, s.Client, topic, redrive, o)
		left -= stats.Redriven
		total.Redriven += stats.Redriven
		total.Failed += stats.Failed
		total.Cancelled += stats.Cancelled
		err = errors.Join(err, failure)
	}
	return total, err
}

// moveFrom redrives or drops the letters of one dead-letter topic. The client has no dry run of a drop, so that only
// reports the limit.
func moveFrom(ctx context.Context, cl *client.Client, topic string, redrive bool, o client.RedriveOptions) (stats client.RedriveStats, err error) {
	switch {
	case redrive:
		stats, err = cl.Redrive(ctx, topic, o)
	case o.DryRun:
		stats.Redriven = o.Limit
	default:
		stats.Redriven, err = cl.DropDeadLetters(ctx, topic, o.Filter, o.Limit)
	}
	if tooMany, ok := errors.AsType[*protocol.Error](err); ok && tooMany.Code == protocol.TooLarge && tooMany.Setting == "consumer_in_flight" {
		err = fmt.Errorf("%w; raise it with: millrace queues set %s %s consumer_in_flight=100000 max_in_flight=100000", err, topic, client.DeadLetterSubscription)
	}
	return stats, err
}
