package outbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/schemawire"
)

// roundTime ends a round early. The rows of one key take a round trip each, and new rows of other keys wait meanwhile.
const roundTime = 250 * time.Millisecond

var errStalePage = fmt.Errorf("the rows were read more than %v ago, and must be read again", maxPageAge)

// publication publishes one page of a topic's rows.
type publication struct {
	topic        string
	producer     *client.Producer
	usedProducer bool // it may have learned the topic's settings before the page was read
	strict       bool
	readAt       time.Time // just before the page was read

	blocked blockedKeys // by the refusals of this page

	// The results. Other rows of the page stay as they are.
	published        published
	refusals         []refusal
	err              error // the first failure that is not a row's fault
	volatile         bool  // the broker has confirmed a message without making it durable
	needsNewProducer bool  // it was closed, or a row was too large by a limit that may be out of date
}

// outgoing is a row with its message.
type outgoing struct {
	row     *row
	message client.Message
	err     error          // the outcome of sending it
	level   protocol.Level // the durability that it reached
}

// publish sends the rows of a page in steps. A step has at most one row of each key, and waits for all answers. The
// producer alone does not keep the order: a message with an ID whose outcome is unknown can be stored after later ones.
func (p *publication) publish(ctx context.Context, page []row) {
	started := time.Now()
	p.blocked = blockedKeys{}
	for _, step := range p.plan(page) {
		step = slices.DeleteFunc(step, func(o *outgoing) bool { return p.isHeld(o.row) })
		p.sendAndIsolate(ctx, step)
		refused := len(p.refusals)
		for _, o := range step {
			p.record(o)
		}
		stoppedByRefusal := p.strict && len(p.refusals) > refused
		if p.err != nil || p.needsNewProducer || stoppedByRefusal || time.Since(started) > roundTime {
			return
		}
	}
}

func (p *publication) refuse(r *row, err error) {
	p.refusals = append(p.refusals, refusal{r.seq, err})
	p.blocked.add(digestOfKey(r), r.seq)
}

// isHeld reports whether an earlier row of the page has r's key and was refused.
func (p *publication) isHeld(r *row) bool {
	return len(p.blocked) > 0 && p.blocked.holds(digestOfKey(r), r.seq)
}

// plan decodes the rows, and puts the nth row of each key into the nth step. Rows without a key have no order.
func (p *publication) plan(page []row) (steps [][]*outgoing) {
	now := time.Now()
	rowsOfKey := make(map[string]int, len(page))
	for i := range page {
		r := &page[i]
		m, err := decode(p.topic, r, now)
		if err != nil {
			p.refuse(r, err)
			if p.strict {
				break
			}
			continue
		}
		step := 0
		if m.Key != nil {
			step = rowsOfKey[string(m.Key)]
			rowsOfKey[string(m.Key)]++
		}
		if step == len(steps) {
			steps = append(steps, nil)
		}
		steps[step] = append(steps[step], &outgoing{row: r, message: m})
	}
	return steps
}

// sendAndIsolate sends rows. The broker may refuse a whole request because of one message without naming it, so such
// rows are sent again in halves, until each is stored or has been refused alone.
func (p *publication) sendAndIsolate(ctx context.Context, rows []*outgoing) {
	p.send(ctx, rows)
	if len(rows) <= 1 {
		return
	}
	var suspects []*outgoing
	for _, o := range rows {
		if isRowFault(o) && !namesMessage(o.err) {
			suspects = append(suspects, o)
		}
	}
	half := len(suspects) / 2
	p.sendAndIsolate(ctx, suspects[:half])
	p.sendAndIsolate(ctx, suspects[half:])
}

// send publishes rows at once, and sets their outcomes.
func (p *publication) send(ctx context.Context, rows []*outgoing) {
	type answer struct {
		to    *outgoing
		level protocol.Level
		err   error
	}
	answers := make(chan answer, len(rows)) // callbacks may run after send has returned
	ctx, cancel := context.WithDeadline(ctx, p.readAt.Add(maxPageAge+deliveryTimeout))
	defer cancel()
	accepting, stopAccepting := context.WithDeadline(ctx, p.readAt.Add(maxPageAge))
	defer stopAccepting()

	pending := 0
	for _, o := range rows {
		if p.isStale() {
			o.err = errStalePage
			continue
		}
		o.err = p.producer.AsyncContext(accepting, o.message, func(ack client.Ack, err error) { answers <- answer{o, ack.Level, err} })
		if o.err == nil {
			o.err = protocol.UnknownOutcome // until the answer arrives
			pending++
		}
	}
	for range pending {
		select {
		case a := <-answers:
			a.to.level, a.to.err = a.level, a.err
		case <-ctx.Done():
			// A producer that makes progress would go on sending, until a repeat is no longer recognized.
			_ = p.producer.Close(ctx) // the rows of unconfirmed messages are still in the table
			p.needsNewProducer = true
			return
		}
	}
}

// isStale also looks at the wall clock, because the monotonic one stops while the machine is suspended.
func (p *publication) isStale() bool {
	now := time.Now()
	return max(now.Sub(p.readAt), now.Round(0).Sub(p.readAt)) > maxPageAge
}

func (p *publication) record(o *outgoing) {
	switch {
	case o.err == nil:
		p.published.add(o.row)
		p.volatile = p.volatile || o.level < protocol.LevelDurable
	case p.usedProducer && errors.Is(o.err, protocol.TooLarge) && isRowFault(o):
		// A producer refuses a message by its cached copy of max_message_bytes, which may have been raised since. The row
		// waits for the next round, whose new producer asks the broker. All other refusals come from the broker itself.
		p.needsNewProducer = true
	case isRowFault(o):
		p.refuse(o.row, o.err)
	default:
		p.err = cmp.Or(p.err, o.err)
	}
}

// isRowFault reports whether a row failed because of its content, so that waiting would not help.
func isRowFault(o *outgoing) bool {
	if o.err == nil {
		return false
	}
	if _, undecided := errors.AsType[*client.DeliveryError](o.err); undecided { // it may wrap the refusal of another message
		return false
	}
	_, chosePartition := o.message.Partition.Number()
	return namesMessage(o.err) ||
		errors.Is(o.err, protocol.BadRequest) ||
		errors.Is(o.err, protocol.TooLarge) ||
		errors.Is(o.err, protocol.SchemaViolation) ||
		errors.Is(o.err, protocol.UnknownPartition) && chosePartition // otherwise the topic has just gained partitions
}

// namesMessage reports whether the broker refused this very message: for its ID, by a schema, or by require_match.
// NO_DESTINATION for a topic that has no queue yet names none, and the rows wait for the queue.
func namesMessage(err error) bool {
	_, _, named := schemawire.RefusedRecords(err)
	return named || errors.Is(err, protocol.IDConflict)
}
