package client

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/client/internal/queue"
	"github.com/millrace-mq/millrace/client/jobtrack"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/protocol/schemawire"
)

// DeadLetterSubscription is the subscription through which dead letters are redriven. The broker creates
// it with the dead-letter topic.
const DeadLetterSubscription = "dead-letters"

// The headers that give a dead letter's origin, and the header that counts a message's redrives.
const (
	HeaderOriginTopic     = jobwire.HeaderOriginTopic
	HeaderOriginPartition = jobwire.HeaderOriginPartition
	HeaderRedriven        = jobwire.HeaderRedriven
)

// redrivePage is how many dead letters are filtered before the selected ones are moved.
const redrivePage = 10_000

// redrivePageBytes ends a page early, because all its letters may be leased, and so be in memory, at once.
const redrivePageBytes = 16 << 20

// redriveIdle is how long Redrive waits for a letter that was ready at the start. Another consumer may have leased it.
const redriveIdle = 3 * time.Second

// redrivePoll is how often it looks for such a letter.
const redrivePoll = 100 * time.Millisecond

// redriveAhead is how far a Redrive with a rate leases ahead. Each round costs a connection, and keeps its letters from
// other redrives.
const redriveAhead = 10 * time.Second

// redriveGrace is how long Redrive goes on, after its context has ended, to ack the letters whose copies were sent.
const redriveGrace = 3 * time.Second

const maxRedriveErrors = 10 // errors that are returned; all are counted

// RedriveOptions select the dead letters to redrive.
type RedriveOptions struct {
	Rate   float64            // messages per second; 0 = no limit
	Limit  uint64             // messages to redrive; 0 = no limit
	Filter func(*Record) bool // selects letters, as FailedBy does by queue; nil = all
	Into   string             // a topic whose queues and readers all get the copies; empty = the queue that failed each
	DryRun bool               // only counts; letters that the destination would refuse count as failed

	// OnlyFailed states the default, that each message returns only to the queue that failed it. It cannot be combined
	// with Into.
	OnlyFailed bool

	// Atomic states the default, that letters are moved in transactions.
	Atomic bool

	// Confirm, if it is not nil, is called just before a selected letter is republished, which may be long after
	// Filter saw it. A letter that it declines stays, and counts as Left. Its error ends the redrive.
	Confirm func(*Record) (bool, error)
}

// RedriveStats counts the results of a Redrive.
type RedriveStats struct {
	Redriven uint64            // republished and acked, or would be with DryRun
	Left     uint64            // left out by the filter
	Failed   uint64            // could not be republished, and remain dead letters
	Topics   map[string]uint64 // Redriven by topic

	Cancelled uint64 // cancelled jobs and steps of cancelled flows, which remain dead letters
}

// Redrive returns each dead letter to the queue or group that failed it, whatever its filter is. The topic's other
// queues, groups and readers do not get the copy. It is published to the original partition, with the key, value,
// headers and lane, and the counter header x-redriven unless that would make the message too large. If the partition no
// longer exists, one is chosen as for a new message.
//
// A step of a flow returns to its flow and its queue, and callbacks are moved after the other letters of their partition.
// Cancelled jobs and steps of cancelled flows are skipped, unless Into names another topic.
//
// A letter is removed only if the queue that failed it gets the copy. It is an error and stays if that queue no longer
// exists. With Into, one queue of that topic must get the copy, unless it has none.
//
// A letter is removed and its copy is stored in one transaction, so no crash loses it or moves it twice. A letter of
// about 4 MiB or more, or one that exceeds max_message_bytes, does not fit a transaction. It is removed once its copy is
// durable, and a crash in between repeats the copy. When ctx ends, Redrive waits up to 3 s for the letters that it is
// moving. Letters that arrive meanwhile, or that another consumer holds, are left
// for the next call. Several calls at once share the letters. On a topic at its max_backlog it waits
// as a producer with WaitOnBacklog does. Once that has timed out, it does not wait for the topic again: it moves
// what fits, and returns one error for the rest.
//
// The filter may skip any number of letters. Those between selected ones are briefly leased and released,
// which uses no attempt. So are letters that cannot be redriven because their destination is gone, or its schema
// or max_message_bytes would refuse them. Those are not sent, and do not count toward the limit.
//
// Errors: those of the first ten letters that could not be redriven (a deleted topic, a schema, no origin, an
// incomplete letter), the number of the others, and that of selected letters that are ready but were not
// delivered, together with the counts; protocol.UnknownSubscription; protocol.UnknownTopic; the context's error. If
// the subscription is ordered, or the broker does not know protocol.QueueAscending, a filter that skips
// more than consumer_in_flight letters causes protocol.TooLarge.
func (c *Client) Redrive(ctx context.Context, deadLetters string, o RedriveOptions) (RedriveStats, error) {
	return c.moveDead(ctx, deadLetters, o, false)
}

// DropDeadLetters acks dead letters without republishing them, and returns their number. It selects up to
// limit letters (0 means no limit) that filter accepts (nil accepts all). Its errors are those of Redrive.
func (c *Client) DropDeadLetters(ctx context.Context, deadLetters string, filter func(*Record) bool, limit uint64) (uint64, error) {
	stats, err := c.moveDead(ctx, deadLetters, RedriveOptions{Filter: filter, Limit: limit}, true)
	return stats.Redriven, err
}

// moveDead implements Redrive and, with drop set, DropDeadLetters. It checks the options, works through the partitions
// of the dead-letter topic one after another, and then combines the counts and errors.
func (c *Client) moveDead(ctx context.Context, deadLetters string, o RedriveOptions, drop bool) (RedriveStats, error) {
	r := &redrive{c: c, topic: deadLetters, o: o, drop: drop, targets: make(map[string]redriveTarget), stats: RedriveStats{Topics: make(map[string]uint64)}}
	// Check the options and the dead-letter queue.
	if o.Into != "" {
		if err := protocol.ValidClientTopic(o.Into); err != nil {
			return r.stats, err
		}
	}
	if o.Rate < 0 {
		return r.stats, &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("Rate = %v is negative", o.Rate)}
	}
	if o.OnlyFailed && o.Into != "" {
		return r.stats, &protocol.Error{Code: protocol.BadRequest, Detail: "a redrive into another topic cannot be limited to the queues that failed"}
	}
	if err := r.checkTopic(ctx); err != nil {
		return r.stats, err
	}
	info, err := c.DescribeSubscription(ctx, deadLetters, DeadLetterSubscription)
	if err != nil {
		return r.stats, err
	}
	if info.Spec.Settings.Paused() && !o.DryRun {
		return r.stats, &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("queue %s of %s is paused", DeadLetterSubscription, deadLetters),
			Hint: fmt.Sprintf("resume it first: millrace queues resume %s %s", deadLetters, DeadLetterSubscription)}
	}
	// Set up the redrive's state, and work through the partitions.
	settings := info.Spec.Settings
	// A redrive cannot lease more letters at once than the queue and the client allow.
	r.window = int(min(settings.Get(protocol.SettingConsumerInFlight), settings.Get(protocol.SettingMaxInFlight), queue.MaxPrefetch))
	r.ascending = settings.Get(protocol.SettingOrdered) == 0
	r.finished = make(chan struct{}, r.window)
	r.producers, r.queues = make(map[producerKind]*Producer), make(map[[2]string]describedQueue)
	r.queuesOfInto = sync.OnceValues(func() ([]describedQueue, error) { return r.listQueuesOfInto(ctx) })
	r.groups = make(map[groupInPartition]error)
	r.keysInFlight = make(map[string]*Producer)
	r.cancelled = jobtrack.NewRedriveChecker(c.link, time.Now)
	r.full = &fullTopics{topics: make(map[string]fullTopic)}
	r.begun = c.peer.Now()
	for i := range info.Partitions {
		if err = r.partition(ctx, &info.Partitions[i]); err != nil || r.limitReached() {
			break
		}
	}
	// Close the producers, so that no callback changes the counts any more.
	var closeErr error
	for _, p := range r.producers {
		closeErr = errors.Join(closeErr, p.Close(ctx)) // no callback comes any more
	}
	var whyUntried string
	if r.untried > 0 {
		whyUntried = r.whyUntried(ctx)
	}
	// Combine the counts and errors.
	r.mu.Lock()
	defer r.mu.Unlock()
	if more := r.stats.Failed - uint64(len(r.errs)); more > 0 {
		r.errs = append(r.errs, fmt.Errorf("%s of %s failed; only the first %d errors are shown", display.Count(more, "more dead letter"), r.topic, maxRedriveErrors))
	}
	unfit, refusals := r.full.report()
	r.stats.Failed += unfit
	r.errs = append(refusals, r.errs...)
	for i, e := range r.errs {
		r.errs[i] = jobwire.LetterRefusedError{Err: e}
	}
	if r.untried > 0 {
		r.errs = append(r.errs, fmt.Errorf("did not try %s of %s that the queue %s withheld: %s",
			display.Count(r.untried, "selected dead letter"), r.topic, DeadLetterSubscription, whyUntried))
	}
	return r.stats, errors.Join(append(r.errs, err, closeErr)...)
}

// redrive is the state of one Redrive or DropDeadLetters.
type redrive struct {
	// immutable
	c      *Client
	topic  string
	o      RedriveOptions
	drop   bool  // letters are acked without being republished
	window int   // the most letters that may be leased at once
	begun  int64 // ns of the client's clock
	full   *fullTopics

	// owned by the caller of Redrive
	ascending    bool                     // the queue is not ordered, so it can lease from a given offset
	targets      map[string]redriveTarget // by topic
	producers    map[producerKind]*Producer
	queues       map[[2]string]describedQueue // by topic and name
	groups       map[groupInPartition]error   // the results of checkGroup
	queuesOfInto func() ([]describedQueue, error)
	keysInFlight map[string]*Producer // by key: the producer that sent the last copy with it
	sent         uint64
	scope        *binding.Scope // of a drop: the topic at its start
	newest       uint64         // of a drop: the latest timestamp of a selected letter
	untried      uint64         // selected letters that stayed ready and were not delivered
	held         []*Delivery    // leased letters that were not moved; releaseHeld releases them
	cancelled    *jobtrack.CancellationChecker
	postponed    []uint64 // the offsets of the callbacks in the current partition
	secondScan   bool     // the partition is being scanned again, for the postponed callbacks
	batch        atomicBatch
	inFlight     int // moves whose completion has not been received from finished

	finished chan struct{} // one entry per completed move; its capacity is window, which also bounds inFlight

	// guarded by mu
	mu     sync.Mutex
	stats  RedriveStats
	errs   []error
	failed []*Delivery // letters that could not be moved; releaseHeld releases them
}

func (r *redrive) limitReached() bool { return r.o.Limit > 0 && r.sent >= r.o.Limit }

// checkTopic protects a drop from a topic that is deleted and created again while it runs: the offsets that it has
// selected would then name other letters. The first call records the topic's ID, and later calls fail if the ID has
// changed.
func (r *redrive) checkTopic(ctx context.Context) error {
	if !r.drop {
		return nil
	}
	if err := protocol.ValidTopic(r.topic); err != nil {
		return err
	}
	var info protocol.TopicInfo
	reply, err := r.c.link.Request(ctx, protocol.OpTopicDescribe, protocol.DescribeIdentity, r.topic, nil)
	if err == nil {
		err = info.Decode(reply)
	}
	if err != nil {
		return err
	}
	r.scope = cmp.Or(r.scope, &binding.Scope{Topic: info.ID})
	return r.scope.CheckTopic(r.topic, info.ID)
}

// redriveTarget is what a redrive knows about a destination topic. It lets the redrive find out that a letter would be
// refused, without sending it.
type redriveTarget struct {
	maxMessage uint64
	keepsLZ4   bool
	partitions uint64
	schema     schemawire.Enforced
	err        error // why the topic could not be described
}

// pages scans the letters of a partition from an offset on. For each page it lists the ready letters, selects among
// them by reading the topic, and leases and moves only the selected ones. Letters that arrived after the redrive began
// are left alone.
func (r *redrive) pages(ctx context.Context, part *protocol.SubscriptionPartition, from uint64) error {
	for from < part.End && !r.limitReached() {
		var ready []uint64
		for it, err := range r.c.Peek(ctx, r.topic, part.Partition, DeadLetterSubscription, protocol.StateReady, from) {
			if err != nil {
				return err
			}
			if it.Offset >= part.End || len(ready) == redrivePage {
				break
			}
			ready = append(ready, it.Offset)
		}
		if len(ready) == 0 {
			break
		}
		chosen, next, err := r.choose(ctx, part.Partition, ready)
		if err == nil {
			err = r.checkTopic(ctx)
		}
		if err == nil {
			err = r.moveChosen(ctx, part.Partition, ready, chosen)
		}
		if err != nil {
			return err
		}
		from = next
	}
	return nil
}

// choose reads the letters at the offsets in ready without leasing them, and returns the indexes of those that the
// filter and check accept, up to the limit or redrivePageBytes. next is the first offset that it did not examine. With DryRun it counts the
// letters and returns none.
func (r *redrive) choose(ctx context.Context, partition uint32, ready []uint64) (chosen []int, next uint64, err error) {
	end := ready[len(ready)-1] + 1
	next = ready[0] + 1
	span := 0 // bytes of the ready letters since the first that was chosen
	for rec, err := range r.c.Read(ctx, r.topic, OfPartition(partition), From(protocol.At(ready[0])), Until(protocol.At(end)), SkipCorrupt(), IncludeQueueOnly()) {
		if damage, ok := errors.AsType[*CorruptError](err); ok {
			// Only damage to a ready letter is a failure, and the first scan has reported it.
			if i, _ := slices.BinarySearch(ready, damage.From); i < len(ready) && ready[i] < damage.To && !r.secondScan {
				r.fail(nil, err)
			}
			continue
		}
		if errors.Is(err, protocol.OffsetOutOfRange) { // retention removed some; the next page starts after them
			return chosen, next, nil
		}
		if err != nil {
			return nil, 0, err
		}
		next = rec.Offset + 1
		i, isReady := slices.BinarySearch(ready, rec.Offset)
		switch {
		case !isReady || !r.inThisScan(rec): // settled, leased to another consumer, or for the other scan
		case r.o.Filter != nil && !r.o.Filter(rec):
			r.leave()
		case r.drop:
			// Lets consume notice a letter of a topic that was created again.
			r.newest = max(r.newest, uint64(rec.Timestamp))
			chosen = append(chosen, i)
		// The job was cancelled while its letter waited.
		case r.returnsToOrigin(rec) && r.cancelled.Letter(ctx, rec.Headers):
			r.stats.Cancelled++
		default:
			switch topic, err := r.check(ctx, rec); {
			// Only a refusal is the letter's fault in a dry run.
			case err != nil && (ctx.Err() != nil || r.o.DryRun && !isRefusal(err)):
				return nil, 0, err
			case err != nil:
				r.fail(nil, letterError(rec, err))
			case r.o.DryRun:
				r.sent++
				r.stats.Redriven++
				r.stats.Topics[topic]++
			default:
				chosen = append(chosen, i)
			}
		}
		if isReady && len(chosen) > 0 {
			span += messageSize(&rec.Record)
		}
		hasLimit := r.o.Limit > 0 && r.sent+uint64(len(chosen)) >= r.o.Limit
		if hasLimit || span >= redrivePageBytes {
			return chosen, next, nil
		}
	}
	return chosen, end, nil
}

// check finds out, without sending it, whether a dead letter can be republished. It returns the destination topic, or
// the reason why not: the message cannot be rebuilt, no queue would get the copy, or the destination's size limit or
// schema would refuse it. Such letters are then not leased for a move.
func (r *redrive) check(ctx context.Context, rec *Record) (topic string, err error) {
	m, err := r.message(ctx, rec)
	if err == nil {
		_, err = r.addressee(ctx, &m, rec)
	}
	if err == nil {
		err = r.cancelled.Outage(rec.Headers)
	}
	if err != nil {
		return "", err
	}
	target := r.target(ctx, m.Topic)
	if target.fit(&m, r.returnsToOrigin(rec)) == doesNotFit {
		return "", tooLarge(m.size(), uint32(target.maxMessage))
	}
	return m.Topic, target.schema.Check(m.Value)
}

// isRefusal reports whether an error is a final answer, rather than a failure to get one.
func isRefusal(err error) bool {
	e := protocol.AsError(err)
	return e.Code != protocol.Internal && !e.Retriable() && !errors.Is(err, ErrDisconnected)
}

// moveChosen moves the letters at the offsets ready[i], for each i in chosen. Another redrive may take some of them, and
// may hold others for a moment and release them. So letters that were not delivered are looked up and tried again, until
// none of them has been settled for redriveIdle.
func (r *redrive) moveChosen(ctx context.Context, partition uint32, ready []uint64, chosen []int) (err error) {
	var busy []int // leased to others
	for progress := time.Now(); ; {
		// Lease and move letters until some are not delivered.
		before := len(chosen) + len(busy)
		var missed []int
		for len(chosen) > 0 && len(missed) == 0 {
			if missed, chosen, err = r.lease(ctx, partition, ready, chosen); err != nil {
				return err
			}
		}
		// Look up what has become of the remaining letters, and wait if none has been settled since the last time.
		unresolved := slices.Sorted(slices.Values(slices.Concat(missed, chosen, busy)))
		if len(unresolved) == 0 {
			return nil
		}
		chosen, busy, err = r.lookUp(ctx, partition, ready, unresolved)
		switch {
		case err != nil:
			return err
		case len(chosen)+len(busy) < before:
			progress = time.Now()
		case time.Since(progress) >= redriveIdle:
			r.untried += uint64(len(chosen))
			return nil
		case !r.c.peer.Pause(ctx, redrivePoll):
			return cmp.Or(ctx.Err(), ErrClosed)
		}
	}
}

// lookUp finds out what has become of selected letters that were not delivered. ready has the offsets of a page of
// letters, and indexes, in ascending order, names the ones to look up. free gets those that are still ready and busy
// those that another consumer has. Settled letters are in neither.
func (r *redrive) lookUp(ctx context.Context, partition uint32, ready []uint64, indexes []int) (free, busy []int, err error) {
	for it, err := range r.c.Peek(ctx, r.topic, partition, DeadLetterSubscription, protocol.StateAny, ready[indexes[0]]) {
		// Skip the letters before this one. Peek did not list them, so they are settled.
		for len(indexes) > 0 && ready[indexes[0]] < it.Offset {
			indexes = indexes[1:]
		}
		switch {
		case err != nil || len(indexes) == 0:
			return free, busy, err
		case ready[indexes[0]] != it.Offset:
			// This letter was not asked about.
		case it.State == protocol.StateReady:
			free = append(free, indexes[0])
		default:
			busy = append(busy, indexes[0])
		}
	}
	return free, busy, nil
}

// lease moves the first few selected letters, and returns the selection that is left for the next call. ready has the
// offsets of a page of letters, and chosen the indexes in ready of the selected ones. missed has the indexes that were
// tried but not delivered.
//
// A queue cannot lease single offsets. So lease consumes from the first selected letter on, and also gets the
// unselected letters in between, which it releases at the end.
func (r *redrive) lease(ctx context.Context, partition uint32, ready []uint64, chosen []int) (missed, rest []int, err error) {
	q, err := r.c.Queue(r.topic, DeadLetterSubscription, NoCreate(), QueuePartition(partition), Prefetch(r.window),
		AutoExtend(24*time.Hour), DrainTimeout(r.c.peer.RequestTimeout))
	if err != nil {
		return nil, nil, err
	}
	left := make(map[uint64]bool) // the offsets that this call has yet to move
	n := 0                        // this call tries chosen[:n]
	if r.ascending {
		// Skipped and failed letters stay leased until consume returns, so all must fit in the window. The skipped
		// ones fill at most half of it.
		for ; n < len(chosen); n++ {
			distance := chosen[n] - chosen[0]
			skipped := distance - n
			tooEarly := n > 0 && r.untilDue(n) > redriveAhead // under RedriveOptions.Rate
			if distance >= r.window || skipped > r.window/2 || tooEarly {
				break
			}
			left[ready[chosen[n]]] = true
		}
		from := *q
		from.cfg.Ascending, from.cfg.Spec.From = true, protocol.At(ready[chosen[0]])
		from.cfg.Prefetch = chosen[n-1] - chosen[0] + 1
		err = r.consume(ctx, &from, left)
	} else {
		// An ordered queue cannot lease in ascending order, so letters arrive by lane. Take all selected ones in this
		// call, because those kept for a later call could fill the window.
		for ; n < len(chosen); n++ {
			left[ready[chosen[n]]] = true
		}
		err = r.consume(ctx, q, left)
	}
	for _, i := range chosen[:n] {
		if left[ready[i]] {
			missed = append(missed, i)
		}
	}
	return missed, chosen[n:], err
}

// consume moves the letters whose offsets are in left as q delivers them, and releases all others. Those that were
// not delivered remain in left.
func (r *redrive) consume(ctx context.Context, q *Queue, left map[uint64]bool) (err error) {
	life, end := context.WithCancel(ctx)
	defer end()
	idle := time.AfterFunc(redriveIdle, end)
	defer idle.Stop()
	last := slices.Max(slices.Collect(maps.Keys(left)))
	r.batch = atomicBatch{unmoved: left}
	// Setting left to nil ends the loop after the current delivery.
	for d, readErr := range q.Deliveries(life) {
		idle.Stop()
		var damage *CorruptError
		switch {
		case errors.As(readErr, &damage):
			before := len(left)
			maps.DeleteFunc(left, func(offset uint64, _ bool) bool { return offset >= damage.From && offset < damage.To })
			if len(left) < before {
				r.fail(nil, readErr)
			}
		case readErr != nil && life.Err() != nil && ctx.Err() == nil: // redriveIdle expired
			// Unselected letters fill the window, so the selected ones could not be delivered.
			if len(r.held) >= r.window && !r.ascending {
				err = &protocol.Error{Code: protocol.TooLarge, Detail: "messages that the filter leaves out", Actual: uint64(len(r.held)) + 1, Limit: uint64(r.window), Setting: "consumer_in_flight"}
			}
			left = nil
		case readErr != nil:
			err, left = readErr, nil
		case r.drop && left[d.Offset] && uint64(d.Timestamp) > r.newest:
			// The letter is newer than any that was selected, so the topic may have been created again since
			// checkTopic.
			r.held = append(r.held, d)
			err, left = r.checkTopic(ctx), nil
		case !left[d.Offset]: // not selected, or redelivered after a lost lease
			// Free the memory; the lease is kept so that the letter does not come again.
			d.Key, d.Value, d.Headers = nil, nil, nil
			r.held = append(r.held, d)
		default:
			delete(left, d.Offset)
			if err = r.move(ctx, d); err != nil {
				left = nil
			}
		}
		// In ascending order, a delivery at or beyond the last selected offset means that another consumer has the
		// letters that remain in left.
		pastLast := r.ascending && readErr == nil && d.Offset >= last
		if len(left) == 0 || pastLast || r.limitReached() {
			err = cmp.Or(err, r.commitBatch(ctx))
			if errors.Is(err, errLeaseAgain) {
				err = nil
			}
			return errors.Join(err, r.releaseHeld(ctx)) // inside the loop, because deliveries cannot be settled after it
		}
		idle.Reset(redriveIdle)
	}
	return err
}

// move starts to move one letter: it publishes the copy, and acks the letter when the copy is stored. With drop it only
// acks. Before that it waits for the rate limit and for room in the window, and asks Confirm. moved gets the result.
//
// Errors: errLeaseAgain; the context's.
func (r *redrive) move(ctx context.Context, d *Delivery) error {
	rateLimited := r.untilDue(0) > 0
	err := r.throttle(ctx)
	for err == nil && r.inFlight == r.window {
		err = r.awaitMove(ctx)
	}
	// An SQS client can delete a leased letter, so check for that after a wait for the rate limit.
	if err == nil && rateLimited && r.isRemoved(d) {
		r.held = append(r.held, d)
		return nil
	}
	confirmed := true
	if err == nil && r.o.Confirm != nil {
		confirmed, err = r.o.Confirm(&d.Record)
	}
	if err == nil && !confirmed {
		r.leave()
	}
	if err != nil || !confirmed {
		r.held = append(r.held, d)
		return err
	}
	// Build the copy and choose its producer.
	var m Message
	var p *Producer
	if !r.drop {
		if m, err = r.message(ctx, &d.Record); err == nil {
			p, err = r.producer(ctx, &m, &d.Record)
		}
		if err != nil {
			r.fail(d, letterError(&d.Record, err))
			return ctx.Err()
		}
	}
	if !r.batch.accepts(p, &m) { // the letter needs a new transaction
		if err := r.commitBatch(ctx); err != nil {
			r.putBack(d)
			return err
		}
	}
	// An oversized copy must be alone in its frame and keep its place among the other letters, so wait for all moves
	// before and after it.
	if p != nil && p.cfg.oversized {
		r.awaitMoves(ctx)
		defer r.awaitMoves(ctx)
	} else if !r.drop && m.size() <= maxAtomicLetter {
		return r.addToBatch(ctx, d, p, m)
	}
	// Publish the copy, and ack the letter once the copy is stored.
	r.keepKeyOrder(ctx, p, m.Key)
	r.sent++
	r.inFlight++
	ack := func(stored Ack, err error) {
		if err == nil {
			reason := jobwire.ReasonDropped
			if !r.drop {
				reason = jobwire.ReasonRedriven + stored.String()
			}
			err = d.leased.Submit(protocol.SettleAck, 0, reason, func(err error) { r.moved(m.Topic, d, err) })
		}
		if err != nil {
			r.moved(m.Topic, d, err)
		}
	}
	if r.drop {
		ack(Ack{}, nil)
	} else if err := p.AsyncContext(ctx, m, ack); err != nil {
		r.moved(m.Topic, d, err)
	}
	return ctx.Err()
}

// moved records the result of moving one letter, and frees its place among the moves in flight. If the ack found no
// lease, someone else may have removed the letter after its copy was stored, and then the move counts as a success.
func (r *redrive) moved(topic string, d *Delivery, err error) {
	if !errors.Is(err, protocol.LeaseLost) {
		r.count(topic, d, err)
		r.finished <- struct{}{}
		return
	}
	go func() { // a callback must not wait for the broker
		if r.isRemoved(d) { // by an SQS client, between the copy and the ack
			err = nil
		}
		r.count(topic, d, err)
		r.finished <- struct{}{}
	}()
}

// isRemoved asks the broker whether a leased letter has been settled by someone else, as an SQS client can do. It
// reports false if the request fails.
func (r *redrive) isRemoved(d *Delivery) bool {
	ctx, cancel := context.WithTimeout(context.Background(), redriveGrace)
	defer cancel()
	var page protocol.PeekReply
	err := r.c.askTopic(ctx, protocol.OpPeek, r.topic, &protocol.Peek{Partition: d.Partition, Name: DeadLetterSubscription, State: protocol.StateAny, From: d.Offset, Limit: 1}, &page)
	return err == nil && (len(page.Items) == 0 || page.Items[0].Offset != d.Offset)
}

// leave counts a letter that the caller left out.
func (r *redrive) leave() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.stats.Left++
}

// count adds a finished move of the letter d to the statistics; topic is its destination. Refusals by a topic at
// max_backlog are collected separately, so that they become one error for the topic instead of one for each letter.
func (r *redrive) count(topic string, d *Delivery, err error) {
	switch {
	case err != nil && r.drop:
		r.fail(d, fmt.Errorf("drop %v: %w", d, err))
	case IsBacklogFull(err):
		r.full.add(topic, err)
		r.mu.Lock()
		r.failed = append(r.failed, d)
		r.mu.Unlock()
	case err != nil:
		r.fail(d, fmt.Errorf("redrive %v to %s: %w", d, topic, r.explainRefusal(topic, &d.Record, err)))
	default:
		r.mu.Lock()
		r.stats.Redriven++
		r.stats.Topics[topic]++
		r.mu.Unlock()
	}
}

// letterError adds a letter's address to an error that lacks it.
func letterError(rec *Record, err error) error {
	address := protocol.Address{Topic: rec.Topic, Partition: rec.Partition, Offset: rec.Offset}.String()
	if strings.Contains(err.Error(), address) {
		return err
	}
	return fmt.Errorf("redrive %s: %w", address, err)
}

// awaitMove waits for one move to complete.
func (r *redrive) awaitMove(ctx context.Context) error {
	select {
	case <-r.finished:
		r.inFlight--
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// awaitMoves waits until no move is in flight, or ctx ends.
func (r *redrive) awaitMoves(ctx context.Context) {
	for r.inFlight > 0 && r.awaitMove(ctx) == nil {
	}
}

// fail counts a letter that could not be moved. If d is not nil, releaseHeld releases it later.
func (r *redrive) fail(d *Delivery, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.stats.Failed++
	if len(r.errs) < maxRedriveErrors {
		r.errs = append(r.errs, err)
	}
	if d != nil {
		r.failed = append(r.failed, d)
	}
}

// untilDue returns how long the redrive must wait, under RedriveOptions.Rate, before it may move the next letter (n =
// 0) or the one n letters later. The result is 0 or negative if that letter is due.
func (r *redrive) untilDue(n int) time.Duration {
	if r.o.Rate == 0 {
		return 0
	}
	due := r.begun + int64(float64(r.sent+uint64(n))/r.o.Rate*float64(time.Second))
	return time.Duration(due - r.c.peer.Now())
}

// throttle waits as long as RedriveOptions.Rate requires.
func (r *redrive) throttle(ctx context.Context) error {
	if wait := r.untilDue(0); wait > 0 && !r.c.peer.Pause(ctx, wait) && ctx.Err() == nil {
		return ErrClosed
	}
	return ctx.Err()
}

// releaseHeld ends a round of leasing. It waits for the moves in flight, for redriveGrace longer if ctx has ended, so
// that letters whose copies were sent are still acked. It then returns the skipped and failed letters to the queue. A
// letter that cannot be released becomes ready when its lease expires.
func (r *redrive) releaseHeld(ctx context.Context) error {
	r.awaitMoves(ctx)
	grace, end := context.WithTimeout(context.WithoutCancel(ctx), redriveGrace)
	defer end()
	r.awaitMoves(grace)
	r.mu.Lock()
	list := append(r.held, r.failed...)
	r.held, r.failed = nil, nil
	r.mu.Unlock()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), r.c.peer.RequestTimeout)
	defer cancel()
	answers := make(chan error, len(list))
	for _, d := range list {
		if err := d.ReleaseAsync(func(err error) { answers <- err }); err != nil {
			answers <- err
		}
	}
	var firstErr error
	for range list {
		select {
		case err := <-answers:
			// A letter that is settled, or whose lease has ended, needs no release.
			if err != nil && firstErr == nil && !errors.Is(err, ErrSettled) && !errors.Is(err, protocol.LeaseLost) {
				firstErr = err
			}
		case <-ctx.Done():
			return fmt.Errorf("release dead letters of %s: %w", r.topic, ctx.Err())
		}
	}
	return firstErr
}

// message reconstructs the original message of a dead letter, from the letter and the headers that the broker added to
// it. If the letter had no room for the original's headers, they are read from the source topic. It fails if the letter
// has no origin headers or is incomplete, or if the destination topic does not exist.
func (r *redrive) message(ctx context.Context, rec *Record) (Message, error) {
	m := Message{Topic: r.o.Into, Lane: rec.Lane, Key: rec.Key, Value: rec.Value}
	// added has the headers that the broker added, and original those of the message itself.
	added, original := jobwire.SplitDeadLetterHeaders(rec.Headers)
	topic, named := added.Get(jobwire.HeaderOriginTopic)
	text, _ := added.Get(jobwire.HeaderOriginPartition)
	partition, err := strconv.ParseUint(string(text), 10, 32)
	// Without Into, and for a step of a flow, the copy goes back to the partition in which the job died.
	if m.Topic == "" || r.returnsToFlow(rec) {
		if !named || err != nil || partition >= protocol.MaxPartitions {
			return m, &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("%s/%d@%d has no origin headers", rec.Topic, rec.Partition, rec.Offset), Hint: "name a topic to redrive it into"}
		}
		m.Topic = string(topic)
		if partition < r.target(ctx, m.Topic).partitions { // the topic may have been created again with fewer
			m.Partition = Partition(uint32(partition))
		}
	}
	// The letter is an incomplete copy. If it lacks only headers, they may still be readable in the source topic.
	if lacks, incomplete := added.Get(jobwire.HeaderIncomplete); incomplete {
		text, _ = added.Get(jobwire.HeaderOriginOffset)
		offset, err := strconv.ParseUint(string(text), 10, 64)
		origin := protocol.Address{Topic: string(topic), Partition: uint32(partition), Offset: offset}
		if err == nil && string(lacks) == jobwire.LacksHeaders {
			if original, err = r.originalHeaders(ctx, origin, rec); err != nil && !errors.Is(err, errOriginalGone) && !isRefusal(err) {
				return m, err
			}
		} else {
			err = errors.New("the broker could not read it")
		}
		if err != nil {
			letter := protocol.Address{Topic: rec.Topic, Partition: rec.Partition, Offset: rec.Offset}
			hint := fmt.Sprintf("millrace dlq export %s --address %s prints what the letter has, and millrace dlq drop %[1]s --address %[2]s removes it", rec.Topic, letter)
			return m, &protocol.Error{Code: protocol.BadRequest, Hint: hint,
				Detail: fmt.Sprintf("%s is an incomplete copy of %s: %v", letter, origin, err)}
		}
	}
	target := r.target(ctx, m.Topic)
	original, count := jobwire.CutRedriven(original) // the count of earlier redrives, which is added again below, one higher
	m.Headers = headerList(original)
	// If the counter does not fit, a step of a flow drops its origin header, which the broker added after it had
	// checked the size.
	if !target.addCounter(&m, count+1, r.returnsToOrigin(rec)) && flow.IsStep(original) {
		m.Headers = slices.DeleteFunc(m.Headers, func(h Header) bool { return h.Name == flow.HeaderOrigin })
		target.addCounter(&m, count+1, r.returnsToOrigin(rec))
	}
	return m, target.err
}

// addCounter adds the header x-redriven to m, unless that would make the message too large.
func (t redriveTarget) addCounter(m *Message, count uint64, isOrigin bool) (added bool) {
	fit := t.fit(m, isOrigin)
	m.Headers = append(m.Headers, Header{HeaderRedriven, strconv.AppendUint(nil, count, 10)})
	fits := fit != doesNotFit && t.fit(m, isOrigin) == fit // the counter must not need another form of compression
	if headersSize(m.Headers) > protocol.MaxHeaders || !fits {
		m.Headers = m.Headers[:len(m.Headers)-1]
		return false
	}
	return true
}

var errOriginalGone = errors.New("the original is gone")

// originalHeaders reads a message's headers from its source topic, for a letter that had no room for all of them. The
// offset alone could name another message in a topic that was created again, so the key, value and time must match the
// letter too.
func (r *redrive) originalHeaders(ctx context.Context, origin protocol.Address, letter *Record) (protocol.Headers, error) {
	if err := r.target(ctx, origin.Topic).err; err != nil {
		return nil, err
	}
	for rec, err := range r.c.Read(ctx, origin.Topic, OfPartition(origin.Partition), From(protocol.At(origin.Offset)), Until(protocol.End), IncludeQueueOnly()) {
		if err != nil {
			return nil, err
		}
		if rec.Offset == origin.Offset && rec.Timestamp <= letter.Timestamp && bytes.Equal(rec.Key, letter.Key) && bytes.Equal(rec.Value, letter.Value) {
			return bytes.Clone(rec.Headers), nil
		}
		if rec.Offset >= origin.Offset {
			break
		}
	}
	return nil, errOriginalGone
}

// target returns the cached description of a destination topic. Describing the topic first keeps a redrive from
// automatically recreating a deleted one.
func (r *redrive) target(ctx context.Context, topic string) redriveTarget {
	t, known := r.targets[topic]
	if !known {
		var info protocol.TopicInfo
		info, t.err = r.c.DescribeTopic(ctx, topic)
		t.maxMessage, _ = info.Settings.Get(protocol.SettingMaxMessageBytes) // absent only with an error
		compression, _ := info.Settings.Get(protocol.SettingCompression)
		t.keepsLZ4 = protocol.Compression(compression) != protocol.CompressionNone
		t.partitions = uint64(len(info.Partitions))
		if t.err == nil {
			var err error
			t.schema, err = schemawire.FetchEnforced(ctx, r.c.link, topic)
			// Only a dry run depends on the schema. In a real run the broker validates the copies.
			if r.o.DryRun {
				t.err = err
			}
		}
		r.targets[topic] = t
	}
	return t
}
