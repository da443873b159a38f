package outbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
)

// Another relay may publish and delete a row just after this one has read it. This relay's copy is recognized as a
// repeat if it arrives within the topic's id_window, so maxPageAge + deliveryTimeout must be below minIDWindow.
const (
	maxPageAge      = 30 * time.Second
	deliveryTimeout = 20 * time.Second
	minIDWindow     = time.Minute

	checkInterval = 5 * time.Second // of a topic's settings
)

// topicRelay relays the rows of one topic. It has its own goroutine and its own producer, so that a topic that is
// unavailable fills no buffer and delays no round of another.
type topicRelay struct {
	relay *Relay
	name  string
	log   *slog.Logger
	wake  chan struct{} // capacity 1: the topic has waiting rows
	stop  context.CancelFunc

	// guarded by relay.mu
	lastWaiting  time.Time
	paused       error
	oldestPolled int64 // the lowest number that a poll has seen since the last round
	sharedFloor  int64 // floor.seq, for polls

	// owned by run
	producer       *client.Producer // nil until there is a page
	checked        time.Time        // when the topic last passed a check
	usedProducer   bool             // it has had a page, and so may have cached the topic's settings
	floor          floor
	skipped        skippedRows
	pageBytes      int64 // the most that the next page may have
	waited         bool  // this round follows a wait for work
	needed         int64 // bytes for a row that did not fit into the last page
	producerMemory producerMemory
	skippedMemory  holding
	undeleted      published // kept through an outage of the database, which may outlast the topic's id_window
}

func newTopicRelay(r *Relay, name string, stop context.CancelFunc) *topicRelay {
	return &topicRelay{
		relay: r, name: name, log: r.options.Logger.With("topic", name), wake: make(chan struct{}, 1), stop: stop,
		floor: floor{seq: lowestSeq}, pageBytes: maxPageBytes,
		producerMemory: producerMemory{holding: holding{budget: r.memory.producers}},
		skippedMemory:  holding{budget: r.memory.skippedRows},
	}
}

// outcome is what a round without an error has shown.
type outcome int

const (
	undecided  outcome = iota // it has published nothing, and must read on to see whether the topic works
	progressed                // it has published rows, and more may wait
	drained                   // it has left no row that may be published
)

// run relays rounds until ctx ends.
func (t *topicRelay) run(ctx context.Context) {
	// A round in progress gets some time to finish, so that a clean stop leaves no published row in the table.
	work, abort := context.WithCancel(context.WithoutCancel(ctx))
	defer t.skippedMemory.resize(0)
	defer t.closeProducer(work)
	defer abort()
	context.AfterFunc(ctx, func() {
		_ = concurrent.Sleep(work, stopGrace) // it ends early if run has returned
		abort()
	})

	var failures failureLog
	for ctx.Err() == nil {
		result, err := t.round(work, ctx)
		t.waited = false
		if ctx.Err() != nil {
			return
		}
		if err == nil && result == undecided {
			continue
		}
		t.setPaused(err)
		if err != nil {
			t.checked = time.Time{}
			_ = concurrent.Sleep(ctx, failures.failed(t.log, "the topic is paused, and its rows wait", err)) // the loop checks ctx
			continue
		}
		failures.recovered(t.log, "the topic is no longer paused")
		if result == drained {
			t.awaitWork(ctx)
			t.waited = true
		}
	}
}

// awaitWork waits for new rows, or until the floor can rise. Polls begin there, so it must rise without rows too.
func (t *topicRelay) awaitWork(ctx context.Context) {
	var settle <-chan time.Time
	if t.relay.queries.dialect == PostgreSQL && t.floor.lags() {
		settle = time.After(settleInterval - time.Since(t.floor.listedAt))
	}
	select {
	case <-t.wake:
	case <-settle:
	case <-ctx.Done():
	}
}

func (t *topicRelay) setPaused(err error) {
	t.relay.mu.Lock()
	defer t.relay.mu.Unlock()
	t.paused = err
}

func (t *topicRelay) closeProducer(ctx context.Context) {
	if t.producer != nil {
		_ = t.producer.Close(ctx) // the rows of unconfirmed messages are still in the table
	}
	t.producer, t.usedProducer = nil, false
	t.producerMemory.resize(0)
}

// round publishes one page. It starts none after stopping has ended.
func (t *topicRelay) round(ctx, stopping context.Context) (outcome, error) {
	if err := t.deletePublished(ctx); err != nil {
		return undecided, err
	}
	if err := t.check(ctx); err != nil {
		return undecided, err
	}
	r := t.relay
	room, err := r.memory.reserve(stopping, t.pageBytes, t.needed)
	if err != nil {
		return undecided, err
	}
	defer room.release()
	readAt := time.Now()
	page, found, err := t.nextPage(ctx, room)
	t.needed = room.needed
	err = cmp.Or(t.skipped.account(&t.skippedMemory), err)
	switch {
	case !found:
		return drained, err
	case err != nil || len(page) == 0:
		return undecided, err
	}
	cost := costOf(page)
	room.held.resize(min(room.held.amount, cost))

	if err := t.openProducer(); err != nil {
		return undecided, err
	}
	p := publication{
		topic: t.name, producer: t.producer, usedProducer: t.usedProducer, strict: r.options.Strict, readAt: readAt,
	}
	p.publish(ctx, page)
	t.usedProducer = true
	t.pageBytes = maxPageBytes
	if p.err != nil {
		t.pageBytes = minPageBytes // the next page may be stuck for long too
	}
	if p.volatile {
		r.warnOfVolatileBroker()
	}
	r.published.Add(uint64(len(p.published.seqs)))
	t.undeleted = p.published
	err = errors.Join(t.explainMissingTopic(p.err), t.deletePublished(ctx), t.setAside(ctx, p.refusals))
	if p.needsNewProducer || !t.producerMemory.keep(cost) {
		t.closeProducer(ctx)
	}
	if len(p.published.seqs) == 0 {
		return undecided, err
	}
	// A quiet topic leaves its next row to a poll. A busier one reads on, so that its rows need not wait for polls.
	if quiet := t.waited && len(page) == 1 && !room.partial; quiet {
		return drained, err
	}
	return progressed, err
}

func (t *topicRelay) openProducer() (err error) {
	if t.producer == nil {
		// A topic that was created on demand would have one partition. On a standalone broker, quorum means durable.
		t.producer, err = t.relay.client.NewProducer(
			client.NoTopicCreation(), client.Durable(protocol.LevelQuorum), client.DeliveryTimeout(deliveryTimeout))
	}
	return err
}

// nextPage returns the rows that may be published now. found is also true if it has only read rows that must wait,
// or that must be read again.
func (t *topicRelay) nextPage(ctx context.Context, room *room) (page []row, found bool, err error) {
	defer t.shareFloor()
	var stoppedBy []int64
	err = t.relay.transact(ctx, func(ctx context.Context, tx transaction) (err error) {
		page, found, err = t.read(ctx, tx, room)
		switch {
		case err != nil:
		case len(page) > 0:
			var durable bool
			if durable, err = tx.makeDurable(ctx, t.name, page[len(page)-1].seq); !durable {
				page = nil
			}
		case !found && t.relay.options.Strict:
			stoppedBy, err = tx.stoppingRefusal(ctx, t.name, t.floor.seq)
		}
		return err
	})
	switch {
	case err != nil:
		return nil, false, fmt.Errorf("reading rows: %w", err)
	case len(stoppedBy) > 0:
		const text = "row %d was refused, and strict order stops the topic until that row is retried or deleted"
		return nil, false, fmt.Errorf(text, stoppedBy[0])
	case !found:
		return nil, false, t.skipped.checkLimit()
	}
	t.floor.noteRead(page)
	return page, true, nil
}

// read has the results of nextPage, for rows that may not be durable yet.
func (t *topicRelay) read(ctx context.Context, tx transaction, room *room) (page []row, found bool, err error) {
	if err := t.floor.verify(ctx, tx, t.name, t.takeOldestPolled()); err != nil {
		return nil, false, err
	}
	if err := t.floor.settle(ctx, tx); err != nil {
		return nil, false, err
	}
	if t.floor.refused == 0 { // otherwise only a listing shows whether one of those was retried
		page, err = tx.page(ctx, room, t.name, t.floor.seq)
	}
	switch {
	case err != nil:
		return nil, false, err
	case room.needed > 0:
		return nil, true, nil
	case len(page) > 0:
		t.skipped = nil
		t.floor.raise(page[0].seq, nil)
		return page, true, nil
	case t.relay.options.Strict:
		return nil, false, t.floor.raiseIfEmpty(ctx, tx, t.name)
	}
	return t.skipped.page(ctx, tx, room, t.name, &t.floor)
}

func (t *topicRelay) takeOldestPolled() int64 {
	t.relay.mu.Lock()
	defer t.relay.mu.Unlock()
	oldest := t.oldestPolled
	t.oldestPolled = math.MaxInt64
	return oldest
}

func (t *topicRelay) shareFloor() {
	t.relay.mu.Lock()
	defer t.relay.mu.Unlock()
	t.sharedFloor = t.floor.seq
}

// check returns why it is not safe to publish to the topic now, or nil.
func (t *topicRelay) check(ctx context.Context) error {
	invalidName := protocol.ValidClientTopic(t.name) != nil // decode refuses all its rows
	if invalidName || time.Since(t.checked) < checkInterval {
		return nil
	}
	info, err := t.relay.client.DescribeTopic(ctx, t.name)
	if err != nil {
		return t.explainMissingTopic(err)
	}
	if err := checkSettings(info.Settings); err != nil {
		return err
	}
	// A relay that can read rows but not delete them would publish them again in every id_window.
	if err := t.delete(ctx, published{}); err != nil {
		return fmt.Errorf("checking that rows can be deleted: %w", err)
	}
	t.checked = time.Now()
	return nil
}

// explainMissingTopic replaces the broker's advice, which is meant for publishers that create topics.
func (t *topicRelay) explainMissingTopic(err error) error {
	if !errors.Is(err, protocol.UnknownTopic) {
		return err
	}
	return &protocol.Error{Code: protocol.UnknownTopic, Detail: "the topic does not exist, and the relay does not create topics",
		Hint: "create it with: millrace topics create " + t.name}
}

func checkSettings(settings protocol.TopicSettings) error {
	millis, _ := settings.Get(protocol.SettingIDWindow)
	if millis < uint64(minIDWindow.Milliseconds()) {
		window := time.Duration(millis) * time.Millisecond
		return fmt.Errorf("the topic's id_window is %v, and the relay needs at least 1m to prevent duplicates", window)
	}
	if ack, _ := settings.Get(protocol.SettingReplicaAck); ack == uint64(protocol.ReplicaAckLeader) {
		return errors.New("the topic has replica_ack=leader, so a failover could lose messages whose rows are deleted")
	}
	return nil
}

func (t *topicRelay) delete(ctx context.Context, rows published) error {
	return t.relay.transact(ctx, func(ctx context.Context, tx transaction) error {
		return tx.delete(ctx, t.name, rows)
	})
}

func (t *topicRelay) deletePublished(ctx context.Context) error {
	if len(t.undeleted.seqs) == 0 {
		return nil
	}
	if err := t.delete(ctx, t.undeleted); err != nil {
		return fmt.Errorf("deleting published rows: %w", err)
	}
	t.undeleted = published{}
	return nil
}

func (t *topicRelay) setAside(ctx context.Context, refusals []refusal) error {
	if len(refusals) == 0 {
		return nil
	}
	slices.SortFunc(refusals, func(a, b refusal) int { return cmp.Compare(a.seq, b.seq) })
	record := func(ctx context.Context, tx transaction) error { return tx.setAside(ctx, t.name, refusals) }
	if err := t.relay.transact(ctx, record); err != nil {
		return fmt.Errorf("setting rows aside: %w", err)
	}
	first := refusals[0]
	t.log.Warn("rows were refused and set aside", "rows", len(refusals), "first_seq", first.seq, "error", refusalText(first.err))
	return nil
}
