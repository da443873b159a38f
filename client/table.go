package client

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"math"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/client/internal/queue"
	"github.com/millrace-mq/millrace/client/internal/reader"
	"github.com/millrace-mq/millrace/client/internal/table"
	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
)

// lastingFaultPause is the time between a table's loads while a fault needs an operator.
const lastingFaultPause = 30 * time.Second

// Table holds the latest value of each key of a topic in memory, and follows the topic until it or its client is
// closed. It is safe for concurrent use. Its values stay valid, and are shared, so do not modify them.
//
// A key leaves the table at a tombstone, and when the TTL of its latest message or the topic's ttl has passed. The
// table reads that setting when it loads.
type Table[T any] struct {
	// immutable
	c      *Client
	topic  string
	decode decoder[T]
	stop   context.CancelFunc
	loaded chan struct{} // closed when rows is first set
	ended  chan struct{} // closed when follow has returned

	// owned by follow
	splitLogged bool
	ttl         time.Duration // of the topic; 0 = none

	// guarded by mu; only follow writes them, so it reads them without the lock
	mu         sync.RWMutex
	rows       *table.Rows[T]
	staleSince time.Time
	staleCause error // nil = the table is current
}

// Table loads a compacted topic into memory, and returns once it has every message that was acknowledged before the
// call. Those behind an open transaction are readable only when that ends, so Table waits for it. ctx limits only the
// wait: the table then follows the topic until Close. [Codec.Table] also decodes the values.
//
// Errors: those of Read; protocol.BadRequest if the topic is not compacted and has a retention limit.
func (c *Client) Table(ctx context.Context, topic string) (*Table[[]byte], error) {
	return openTable[[]byte](ctx, c, topic, nil)
}

// decoder is Codec.Decode, or nil if T is []byte and holds the value as it is.
type decoder[T any] func(*Record) (T, error)

func openTable[T any](ctx context.Context, c *Client, topic string, decode decoder[T]) (*Table[T], error) {
	life, stop := context.WithCancel(context.WithoutCancel(ctx))
	t := &Table[T]{c: c, topic: topic, decode: decode, stop: stop}
	t.loaded, t.ended = make(chan struct{}), make(chan struct{})
	go t.follow(life)
	select {
	case <-t.loaded:
		return t, nil
	case <-t.ended:
		stop()
		return nil, t.staleCause
	case <-ctx.Done():
		_, cause := t.Stale()
		t.Close()
		return nil, errors.Join(fmt.Errorf("client: table %s has not caught up: %w", topic, ctx.Err()), cause)
	}
}

// Get returns the value of a key, and whether there is one.
func (t *Table[T]) Get(key string) (value T, ok bool) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.rows.Get(key)
}

// Len returns the number of keys that have a value.
func (t *Table[T]) Len() int {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.rows.Len()
}

// All yields each key once with its value, in no particular order. It may miss changes that arrive meanwhile, and does
// not delay them.
func (t *Table[T]) All() iter.Seq2[string, T] {
	return func(yield func(string, T) bool) {
		t.mu.RLock()
		rows, count := t.rows, t.rows.Count()
		t.mu.RUnlock()
		for i := range count {
			t.mu.RLock()
			key, value, ok := rows.Row(i)
			t.mu.RUnlock()
			if ok && !yield(key, value) {
				return
			}
		}
	}
}

// Stale returns for how long the table has not been following its topic, and why. The error is nil while it follows. A
// stale table keeps its contents, and recovers by itself unless the error is ErrClosed. A network that drops packets is
// noticed only after up to 30 s, and the duration then includes that time.
func (t *Table[T]) Stale() (time.Duration, error) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	if t.staleCause == nil {
		return 0, nil
	}
	return time.Since(t.staleSince), t.staleCause
}

// Undecodable returns the keys that are missing because their latest value could not be decoded, with the reasons.
func (t *Table[T]) Undecodable() map[string]error {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.rows.Undecodable()
}

// Close stops following the topic. The contents remain readable.
func (t *Table[T]) Close() {
	t.stop()
	<-t.ended
}

// follow is the table's goroutine. Whenever a read cannot continue, it loads the topic again from its start.
func (t *Table[T]) follow(ctx context.Context) {
	defer close(t.ended)
	peer := t.c.peer
	backoff := peer.NewBackoff()
	logged := false
	for {
		caughtUp, err := t.read(ctx)
		if ctx.Err() != nil || peer.Life.Err() != nil {
			t.markStale(ErrClosed)
			return
		}
		t.markStale(err)
		if t.rows == nil && !lostPosition(err) {
			return
		}
		if caughtUp {
			backoff.Reset()
			logged = false
		}
		if lostPosition(err) {
			queue.VisibleLog(peer).Warn("millrace: a table loads its topic again", "topic", t.topic, "err", err)
		} else if !logged {
			queue.VisibleLog(peer).Warn("millrace: a table is stale until it can read its topic",
				"topic", t.topic, "err", err)
			logged = true
		}
		pause := backoff.Next()
		if wire.IsPermanent(err) || errors.Is(err, protocol.Corrupt) {
			pause = lastingFaultPause
		}
		peer.Pause(ctx, pause)
	}
}

// lostPosition reports whether a read has failed only because it cannot continue where it was.
func lostPosition(err error) bool {
	return errors.Is(err, reader.ErrOvertaken) ||
		errors.Is(err, protocol.OffsetOutOfRange) ||
		errors.Is(err, protocol.LostSuffix)
}

// acceptSettings refuses a topic that removes messages by age or size instead of by key.
func (t *Table[T]) acceptSettings(settings protocol.TopicSettings) error {
	cleanup, _ := settings.Get(protocol.SettingCleanup)     // a setting that is not listed is 0
	age, _ := settings.Get(protocol.SettingRetention)       // likewise
	size, _ := settings.Get(protocol.SettingRetentionBytes) // likewise
	millis, _ := settings.Get(protocol.SettingTTL)          // likewise
	t.ttl = time.Duration(min(millis, math.MaxInt64/uint64(time.Millisecond))) * time.Millisecond
	compacted := protocol.Cleanup(cleanup)&protocol.CleanupCompact != 0
	keepsAll := age == 0 && size == 0
	if compacted || keepsAll {
		return nil
	}
	return &protocol.Error{Code: protocol.BadRequest, Setting: "cleanup",
		Detail: fmt.Sprintf("topic %s is not compacted, so a table would lack the keys that retention removes", t.topic),
		Hint: fmt.Sprintf("call EnsureTopic with TopicCleanup(protocol.CleanupCompact), "+
			"or run: millrace topics set %s cleanup=compact", t.topic)}
}

// read fills new rows from the start of the topic, and applies later records to them until it fails. The rows replace
// the table's once they have caught up, and need no lock before that.
func (t *Table[T]) read(ctx context.Context) (caughtUp bool, err error) {
	var expireAt uint64 // of the current record
	rows := table.NewRows[T](t.c.producers.Now)
	watch := func(cfg *reader.Config) error {
		cfg.Stale, cfg.Accept, cfg.ExpireAt = t.markStale, t.acceptSettings, &expireAt
		cfg.CaughtUp = func() {
			if !caughtUp {
				t.logUndecodable(rows.CountUndecodable())
			}
			caughtUp = true
			rows = rows.Swept(true)
			t.install(rows, nil)
		}
		return nil
	}
	for rec, err := range t.c.Read(ctx, t.topic, watch, ReuseBuffers()) {
		if err != nil {
			return caughtUp, err
		}
		if rec.Key == nil {
			continue
		}
		change := t.changeOf(rec, expireAt, rows)
		if !caughtUp {
			if rows.Apply((*wire.Record)(rec), change) {
				t.logSplit(rec)
			}
			rows = rows.Swept(false)
			continue
		}
		allDecoded := rows.CountUndecodable() == 0
		t.mu.Lock()
		split := rows.Apply((*wire.Record)(rec), change)
		t.mu.Unlock()
		if split {
			t.logSplit(rec)
		}
		if allDecoded {
			t.logUndecodable(rows.CountUndecodable())
		}
		if rows = rows.Swept(t.staleCause == nil); rows != t.rows {
			t.install(rows, t.staleCause)
		}
	}
	return caughtUp, ErrClosed // only a read with an end stops without an error
}

// changeOf returns what a record makes of its key. expireAt is the record's own expiry, in ns since 1970, or 0.
func (t *Table[T]) changeOf(rec *Record, expireAt uint64, rows *table.Rows[T]) (change table.Change[T]) {
	switch {
	case rec.Value == nil:
		return change
	case t.decode == nil:
		change = rows.Bytes(rec.Value)
	default:
		change.Value, change.Err = t.decode(rec)
		change.Present = change.Err == nil
	}
	change.ExpireAt = expireAt
	if byTopic := rec.Timestamp + uint64(t.ttl); t.ttl > 0 && (expireAt == 0 || byTopic < expireAt) {
		change.ExpireAt = byTopic
	}
	return change
}

// install gives the rows to the table's readers. staleCause is nil if they are current.
func (t *Table[T]) install(rows *table.Rows[T], staleCause error) {
	first := t.rows == nil
	t.mu.Lock()
	t.rows, t.staleCause = rows, staleCause
	t.mu.Unlock()
	if first {
		close(t.loaded)
	}
}

func (t *Table[T]) markStale(cause error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.staleCause == nil {
		t.staleSince = time.Now()
	}
	if silence, ok := errors.AsType[*wire.SilenceError](cause); ok {
		began := time.Now().Add(-silence.Lasted) // before the outage was noticed
		if began.Before(t.staleSince) {
			t.staleSince = began
		}
	}
	t.staleCause = cause
}

// logSplit warns of the first record whose key is also in another partition. It omits the key, which may be secret.
func (t *Table[T]) logSplit(rec *Record) {
	if t.splitLogged {
		return
	}
	t.splitLogged = true
	queue.VisibleLog(t.c.peer).Warn("millrace: a table has a key in several partitions, "+
		"so it can return after a delete; make all producers use the topic's key_hash, "+
		"send the key's tombstone to each partition, and publish its value again if it has one",
		"topic", t.topic, "partition", rec.Partition, "offset", rec.Offset)
}

// logUndecodable leaves out the keys and the reasons, which may quote the values.
func (t *Table[T]) logUndecodable(keys int) {
	if keys > 0 {
		queue.VisibleLog(t.c.peer).Error("millrace: a table cannot decode some values; see Table.Undecodable",
			"topic", t.topic, "keys", keys)
	}
}
