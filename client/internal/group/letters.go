package group

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/client/internal/queue"
	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
)

// This file stores the dead letters of the records that the handler of Work gives up. An offset passes such a record only
// once its letter is durable. From then on, the claim leaves the record out of its calls.

// These bound the wait for one request, during which the member's other partitions wait too.
const (
	letterPatience = 5 * time.Second        // enough for a failover
	repeatPatience = 250 * time.Millisecond // after a request for the claim has failed
)

const (
	// patientEvery says how seldom a repeat gets letterPatience, so that a broker that is only slow can answer it too.
	patientEvery = 20

	maxLetterRequests = 32                               // unanswered, for different partitions
	maxLetterBytes    = protocol.MaxControlFrame - 2<<10 // of the items of one request, which leaves room for its names
	letterItemBytes   = 22                               // without the error
)

// Failure is a record that the handler gives up.
type Failure struct {
	Record *wire.Record
	Err    error
}

// letterError fails a call, one of whose dead letters was not stored.
type letterError struct{ refusal, cause error }

// Error has the refusal first, because a long text is shortened.
func (e *letterError) Error() string {
	return fmt.Sprintf("its dead letter was not stored: %v; the handler returned: %v", e.refusal, e.cause)
}

func (e *letterError) Unwrap() error { return e.refusal }

var errCallOver = &protocol.Error{Code: protocol.BadRequest, Detail: "the handler of this call has returned"}

// letterDesk takes the failures that a handler reports during a call, from any goroutine. The loop waits for the handler
// meanwhile, so the goroutine that holds mu may use the loop's state.
type letterDesk struct {
	cancel context.CancelCauseFunc // immutable; ends the handler's context

	mu      sync.Mutex
	w       *worker // guarded by mu; nil unless the handler runs
	refusal error   // guarded by mu; the first
}

func (d *letterDesk) open(w *worker) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.w = w
}

// close waits for a running Dead, and returns the error if one has failed.
func (d *letterDesk) close() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.w = nil
	return d.refusal
}

// Dead stores dead letters for records of the call; see client.GroupCall.Dead. A failure ends the handler's context, so
// that a handler that ignores the error does not store an offset beyond a record without a letter.
func (c *Call) Dead(ctx context.Context, failed []Failure) error {
	d := &c.letters
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.w == nil {
		return errCallOver
	}
	if d.refusal == nil {
		if d.refusal = d.w.giveUp(ctx, failed); d.refusal != nil {
			d.cancel(d.refusal)
		}
	}
	return d.refusal
}

// giveUp stores the letters of one or more records of the current call, in all partitions at once.
//
// Errors: *letterError.
func (w *worker) giveUp(ctx context.Context, failed []Failure) error {
	index := make(map[topicPartition]int, len(w.callParts))
	for i, s := range w.callParts {
		index[topicPartition{s.batch.claim.topic, s.batch.claim.partition}] = i
	}
	byPart := make([][]deadRecord, len(w.callParts))
	for _, f := range failed {
		r := f.Record
		i, known := index[topicPartition{r.Topic, r.Partition}]
		if b := w.callParts[i].batch; !known || r.Offset < b.first || r.Offset >= b.End() {
			detail := fmt.Sprintf("%s/%d@%d is not a record of this call", r.Topic, r.Partition, r.Offset)
			return &letterError{&protocol.Error{Code: protocol.BadRequest, Detail: detail}, f.Err}
		}
		byPart[i] = append(byPart[i], deadRecord{r.Offset, f.Err})
	}
	errs := make([]error, len(byPart))
	turns := make(chan struct{}, maxLetterRequests)
	var requests sync.WaitGroup
	for i, records := range byPart {
		if len(records) == 0 {
			continue
		}
		turns <- struct{}{}
		requests.Go(func() {
			errs[i] = w.m.storeLetters(ctx, w.callParts[i].batch.claim, records)
			<-turns
		})
	}
	requests.Wait()
	if err := cmp.Or(errs...); err != nil {
		return err
	}
	first := slices.IndexFunc(byPart, func(records []deadRecord) bool { return len(records) > 0 })
	w.m.logLetters(len(failed), w.callParts[first].batch.claim, byPart[first][0])
	return nil
}

// logLetters says that a number of records have become dead letters, and names one of them.
func (m *Member) logLetters(records int, c *claim, example deadRecord) {
	queue.VisibleLog(m.peer).Warn("millrace: the group's handler made records dead letters", "group", m.cfg.Group,
		"records", records, "partition", c.name(), "offset", example.offset, "err", example.cause)
}

// deadRecord is a record of a claim that needs a letter.
type deadRecord struct {
	offset uint64
	cause  error
}

// storeLetters returns nil once the letters of the records are durable.
//
// Errors: *letterError.
func (m *Member) storeLetters(ctx context.Context, c *claim, records []deadRecord) error {
	records = slices.SortedFunc(slices.Values(records), func(a, b deadRecord) int { return cmp.Compare(a.offset, b.offset) })
	records = slices.CompactFunc(records, func(a, b deadRecord) bool { return a.offset == b.offset })
	records = slices.DeleteFunc(records, func(r deadRecord) bool { return c.hasLetter(r.offset) })
	for most := protocol.MaxGroupLetters; len(records) > 0; {
		items := m.describeLetters(c, records[:min(len(records), most)])
		err := m.sendLetters(ctx, c, items)
		if len(items) > 1 && errors.Is(err, protocol.Unsupported) { // the cluster is being upgraded
			most = 1
			continue
		}
		if err != nil {
			c.refusedLetters++
			c.trouble.letterInDoubt = true
			return &letterError{err, records[0].cause}
		}
		c.refusedLetters = 0
		for _, it := range items {
			c.addLetter(it.Offset)
		}
		records = records[len(items):]
	}
	return nil
}

// describeLetters returns the items for as many of the records as fit in one request.
func (m *Member) describeLetters(c *claim, records []deadRecord) (items []protocol.GroupLetter) {
	bytes := 0
	for _, r := range records {
		reason := queue.ReasonOf(r.cause)
		if bytes += letterItemBytes + len(reason); bytes > maxLetterBytes {
			break
		}
		since := m.failingSince(c, r.offset)
		items = append(items, protocol.GroupLetter{
			Offset: r.offset, Attempts: uint32(c.trouble.attemptsAt(r.offset) + 1),
			AgeMillis: millisSince(since, m.now()), Error: reason,
		})
	}
	return items
}

// sendLetters makes one request, and repeats it through a failover. The broker copies the records from its log, so the
// request has only their addresses.
func (m *Member) sendLetters(ctx context.Context, c *claim, items []protocol.GroupLetter) error {
	holder := cmp.Or(m.cfg.Instance, m.cfg.Name)
	many := protocol.GroupDeadLetters{Partition: c.partition, Group: m.cfg.Group, Epoch: c.epoch, Holder: holder, Items: items}
	op, args := protocol.OpGroupDeadLetters, many.AppendTo(nil)
	if len(items) == 1 { // every metadata level has this request
		it := items[0]
		one := protocol.GroupDeadLetter{
			Partition: c.partition, Group: m.cfg.Group, Epoch: c.epoch, Holder: holder,
			Offset: it.Offset, Attempts: it.Attempts, AgeMillis: it.AgeMillis, Error: it.Error,
		}
		op, args = protocol.OpGroupDeadLetter, one.AppendTo(nil)
	}
	patience := letterPatience
	repeats := c.refusedLetters%patientEvery != 0
	if repeats {
		patience = repeatPatience
	}
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	backoff := m.peer.NewBackoff()
	for {
		_, _, err := m.request(ctx, op, c.topic, args)
		if errors.Is(err, context.DeadlineExceeded) {
			return fmt.Errorf("no answer in time, as when the dead-letter partition has no leader: %w", err)
		}
		if err == nil || repeats || !wire.Retriable(err) || !m.peer.Pause(ctx, backoff.Next()) {
			return err
		}
	}
}

// hasLetter reports whether the record at offset is a dead letter already.
func (c *claim) hasLetter(offset uint64) bool {
	_, found := slices.BinarySearch(c.letters, offset)
	return found
}

// addLetter notes a dead letter that was stored.
func (c *claim) addLetter(offset uint64) {
	if i, known := slices.BinarySearch(c.letters, offset); !known {
		c.letters = slices.Insert(c.letters, i, offset)
	}
}

// forgetLetters drops the letters before an offset, which the claim has passed.
func (c *claim) forgetLetters(before uint64) {
	passed, _ := slices.BinarySearch(c.letters, before)
	c.letters = c.letters[passed:]
}
