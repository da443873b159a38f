package replay

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"iter"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/schemawire"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// options specify what is copied.
type options struct {
	topic, into string
	from, to    protocol.Position
	partition   *uint32 // nil = all
	records     float64 // per second; 0 = no limit
	bytes       float64 // per second; 0 = no limit
	dry         bool
	resume      bool
	skip        bool      // damage is skipped
	skipInvalid bool      // so are messages that the target's schema or require_match refuses
	deleted     bool      // also copy archived messages
	day         time.Time // start day; zero = use from
}

// name returns the producer name shared by all replays of a partition into one topic. A later replay thus fences an
// earlier one, including the requests still in flight from a killed one.
func (o *options) name(partition uint32) string {
	return fmt.Sprintf("millrace replay %x", sha256.Sum256(fmt.Appendf(nil, "%s/%d %s", o.topic, partition, o.into)))
}

// maxClaims limits the producer names that a replay claims. Each uses a connection handle per destination partition.
const maxClaims = protocol.MaxHandles * 4 / 5

// sendFor is how long messages are retried after a lost connection or a transient error: in effect until the user
// interrupts. Skipping a failed batch would leave a gap.
const sendFor = 24 * time.Hour

// offsetRange is the range to copy from one partition.
type offsetRange struct {
	Partition uint32 `json:"partition"`
	From      uint64 `json:"from"`
	To        uint64 `json:"to"`      // exclusive
	Copied    int64  `json:"copied"`  // messages
	There     int64  `json:"there"`   // already copied
	Doubled   int64  `json:"doubled"` // second copies that were found

	since uint64           // append time of its first message, ns since 1970; 0 = unknown
	seen  *seen            // nil = the destination was not scanned
	p     *client.Producer // nil with --dry-run
}

// facts is the result of a replay.
type facts struct {
	Topic      string         `json:"topic"`
	Into       string         `json:"into"`
	Partitions []*offsetRange `json:"partitions"`
	Records    int64          `json:"records"` // copied; predicted with DryRun
	Bytes      int64          `json:"bytes"`   // of their keys, headers and values
	There      int64          `json:"there"`
	Doubled    int64          `json:"doubled"`
	Damaged    int            `json:"damaged"`            // places
	Invalid    int            `json:"invalid,omitempty"`  // messages that --skip-invalid skipped
	Delayed    uint64         `json:"delayed,omitempty"`  // messages of the whole source that were not due when it began
	OldJobs    bool           `json:"old_jobs,omitempty"` // the source keeps jobs for its queues before its start, which are not copied
	DryRun     bool           `json:"dry_run"`
	Seconds    float64        `json:"seconds"`
}

// replay is one run of the command.
//
// Ownership: the caller's goroutine, except for the guarded fields.
type replay struct {
	// immutable
	c    *cli.Call
	cl   *client.Client
	link *verb.Link
	o    *options
	pace *concurrent.Pace
	to   uint32           // partitions of the destination topic
	hash protocol.KeyHash // of the destination topic
	stop context.CancelFunc

	topicID, intoID uint64 // of the two topics when it began

	settings protocol.TopicSettings // of the source

	repeated bool // the destination remembers an earlier replay of the source

	schema  schemawire.Enforced // of the destination topic when it began
	invalid error               // of the message that schema stopped the replay at

	facts    facts
	progress *cli.Progress
	headers  []client.Header
	address  []byte

	// guarded by mu: callbacks run on a goroutine of the producer
	mu     sync.Mutex
	failed error // the first
}

// run performs a replay and prints its result, also a partial one. After copying, it verifies that the destination is
// still the same topic. If the replay is incomplete, the error says how to continue. If it is complete but
// has skipped damage, the exit code reports that.
func run(ctx context.Context, c *cli.Call, cl *client.Client, l *verb.Link, o *options) error {
	r := &replay{c: c, cl: cl, link: l, o: o, pace: concurrent.NewPace(cmp.Or(o.records, o.bytes), c.Now),
		facts: facts{Topic: o.topic, Into: o.into, Partitions: []*offsetRange{}, DryRun: o.dry}}
	began := c.Now()
	err := r.prepare(ctx)
	if err != nil {
		return errors.Join(err, r.close(ctx, err))
	}
	if err = r.all(ctx); err == nil && !o.dry {
		err = r.same(ctx, o.into, r.intoID)
	}
	r.facts.Seconds = c.Now().Sub(began).Seconds()
	for _, s := range r.facts.Partitions {
		r.facts.Records += s.Copied
		r.facts.There += s.There
		r.facts.Doubled += s.Doubled
	}
	switch {
	case err == nil && r.invalid != nil && o.dry:
		err = fmt.Errorf("the replay would stop: %w; --skip-invalid leaves out such messages", r.invalid)
	case err == nil && r.invalid != nil:
		err = fmt.Errorf("the replay is incomplete: %w; repeat the command with --skip-invalid to leave out such messages, or change the schema of %s and repeat it", r.invalid, o.into)
	case errors.Is(err, protocol.SchemaViolation):
		err = fmt.Errorf("the replay is incomplete: %w; the schema changed during the replay, and later messages may have been copied; repeat the command with --skip-invalid to leave out such messages", err)
	case isUnwanted(err):
		err = fmt.Errorf("the replay is incomplete: %w; later messages may have been copied; repeat the command with --skip-invalid to leave out such messages", err)
	case err != nil && !o.dry:
		err = fmt.Errorf("the replay is incomplete; repeat the command to continue: %w", err)
	}
	if err == nil && r.facts.Damaged > 0 {
		err = cli.WithCode(cli.ExitDamage, nil)
	}
	return errors.Join(c.Object(&r.facts, r.print), err)
}

// print writes the result as text.
func (r *replay) print(w io.Writer) {
	f := &r.facts
	word := "copied"
	if f.DryRun {
		word = "would copy"
	}
	fmt.Fprintf(w, "%s %s, %s, of %s into %s", word, cli.Plural(int(f.Records), "record"), cli.HumanSize(f.Bytes), f.Topic, f.Into)
	if f.There > 0 {
		fmt.Fprintf(w, "; %d %s already present", f.There, display.Plural(f.There, "was", "were"))
	}
	if f.Doubled > 0 {
		fmt.Fprintf(w, ", with %d more %s of the same messages", f.Doubled, display.Plural(f.Doubled, "copy", "copies"))
	}
	if f.Damaged > 0 {
		fmt.Fprintf(w, "; skipped damage in %s", cli.Plural(f.Damaged, "place"))
	}
	if f.Invalid > 0 {
		fmt.Fprintf(w, "; skipped %s", cli.Plural(f.Invalid, "invalid record"))
	}
	if f.OldJobs {
		fmt.Fprint(w, "; left out the jobs that queues keep past the retention, which --include-deleted copies")
	}
	if f.Delayed > 0 {
		fmt.Fprintf(w, "; left out %s that %s not due", display.Count(f.Delayed, "delayed message"), display.Plural(f.Delayed, "is", "are"))
	}
	fmt.Fprintln(w)
}

// prepare does everything before the first message is copied. It resolves the source ranges, creates a missing
// destination with the source's settings, stops any earlier replay of the same source, and reads the destination's
// schema. It then scans the destination for existing copies, which must come after stopping
// that replay, since it could still add some. A dry run changes nothing.
func (r *replay) prepare(ctx context.Context) error {
	if err := r.resolve(ctx); err != nil {
		return err
	}
	if !r.o.dry {
		into, err := r.destination(ctx)
		r.to, r.intoID = uint32(len(into.Partitions)), into.ID
		r.hash = settingrules.KeyHash(into.Settings)
		if err == nil {
			err = r.claim(ctx)
		}
		if err != nil {
			return other(r.o.into, err)
		}
	}
	if err := r.fetchSchema(ctx); err != nil || !r.o.resume {
		return err
	}
	return r.findCopies(ctx)
}

// findCopies finds the messages that the destination already has. It refuses to repeat a replay into a compacted topic
// that has other messages too: copies that those have replaced would be copied again, and hide the newer values.
func (r *replay) findCopies(ctx context.Context) error {
	if err := r.dateRanges(ctx); err != nil {
		return err
	}
	mayBeReplaced, err := lookBack(ctx, r.c, r.cl, r.o.topic, r.o.into, r.facts.Partitions)
	hasCopies := slices.ContainsFunc(r.facts.Partitions, func(s *offsetRange) bool { return s.seen.any() })
	switch {
	case errors.Is(err, protocol.Denied):
		err = fmt.Errorf("%w; --resume=false copies every message without looking for earlier copies", err)
	case err == nil && mayBeReplaced && (r.repeated || hasCopies):
		err = fmt.Errorf("%s was copied into it before, and it is compacted and has had other messages, which a repeat could replace with older values; "+
			"--resume=false copies the whole range anyway", r.o.topic)
	}
	return other(r.o.into, err)
}

// fetchSchema reads the destination's schema, so that send can stop at an invalid message before sending it. If the
// broker refused it instead, the producer would go on with the later messages, and a repeat would then store it out of
// order. With --skip-invalid that does not matter, and validation is left to the broker. A dry run always needs the
// schema, but goes on without it if the user may not read it.
func (r *replay) fetchSchema(ctx context.Context) (err error) {
	if r.o.skipInvalid && !r.o.dry {
		return nil
	}
	if r.schema, err = schemawire.FetchEnforced(ctx, raw.Of(r.cl), r.o.into); r.o.dry && errors.Is(err,
		protocol.Denied) {
		r.c.Notice("messages are not validated: %s", cli.Printable(cli.ErrorText(err)))
		return nil
	}
	return err
}

// compacts reports whether a topic with these settings is compacted.
func compacts(settings protocol.TopicSettings) bool {
	cleanup, _ := settings.Get(protocol.SettingCleanup)
	return protocol.Cleanup(cleanup)&protocol.CleanupCompact != 0
}

// claim starts a named producer for each source partition, and claims its name in every destination partition. This
// fences earlier replays of that source.
//
//	older replay   copies ──────────┐ fenced
//	this one               claim ───┴─ durable ── look back, to the end ── copy
func (r *replay) claim(ctx context.Context) error {
	if n := len(r.facts.Partitions) * int(r.to); n > maxClaims {
		return fmt.Errorf("copying %d partitions into %d makes %d pairs, and the limit is %d: copy fewer partitions at a time with --partition", len(r.facts.Partitions), r.to, n, maxClaims)
	}
	for _, s := range r.facts.Partitions {
		p, err := r.cl.NewProducer(client.ProducerName(r.o.name(s.Partition)), client.BatchBytes(1<<20), client.Durable(protocol.LevelDurable),
			client.DeliveryTimeout(sendFor))
		if err != nil {
			return err
		}
		s.p = p
		used, err := p.Claim(ctx, r.o.into)
		if err != nil {
			return r.fenced(err)
		}
		r.repeated = r.repeated || used
	}
	return nil
}

// fenced adds an explanation to a FENCED error, which here means that a newer replay of the same source has taken over
// the producer's name. Other errors are returned unchanged.
func (r *replay) fenced(err error) error {
	if errors.Is(err, protocol.Fenced) {
		err = fmt.Errorf("another replay of %s into %s has started: %w", r.o.topic, r.o.into, err)
	}
	return err
}

// resolve converts --from and --to to a range of offsets in each source partition, limited to the messages that exist.
// With --from-snapshot, it fails if that day has no messages. It also notes the source's ID, its delayed
// messages, and its settings, which apply to the destination if that has to be created.
func (r *replay) resolve(ctx context.Context) error {
	var only []uint32
	if r.o.partition != nil {
		only = []uint32{*r.o.partition}
	}
	info, err := r.cl.DescribeTopic(ctx, r.o.topic)
	if err != nil {
		return err
	}
	resolve := r.cl.Offsets
	if r.o.deleted {
		resolve = r.cl.OffsetsWithDeleted
	}
	from, err := resolve(ctx, r.o.topic, r.o.from, only...)
	if err != nil {
		return err
	}
	to, err := resolve(ctx, r.o.topic, r.o.to, only...)
	if err != nil {
		return err
	}
	if !r.o.day.IsZero() {
		next := protocol.Position{Kind: protocol.PositionTime, Value: uint64(r.o.day.AddDate(0, 0, 1).UnixNano())}
		behind, err := resolve(ctx, r.o.topic, next, only...)
		if err != nil {
			return err
		}
		if slices.EqualFunc(from, behind, func(a, b protocol.PartitionOffsets) bool { return a.Offset == b.Offset }) {
			return cli.WithCode(cli.ExitNotFound, fmt.Errorf("%s and its archive have no messages from %s", r.o.topic, r.o.day.Format(time.DateOnly)))
		}
	}
	for i := range from {
		for _, p := range []protocol.PartitionOffsets{from[i], to[i]} {
			if p.Status != protocol.OK {
				e := &protocol.Error{Code: p.Status, Detail: fmt.Sprintf("%s/%d", r.o.topic, p.Partition)}
				if int(p.Partition) < len(info.Partitions) {
					e.From, e.To = info.Partitions[p.Partition].Start, info.Partitions[p.Partition].End
				}
				return e
			}
		}
		if n := int(from[i].Partition); n < len(info.Partitions) {
			startsAfterJobs := from[i].Offset == from[i].Start && info.Partitions[n].Start < from[i].Start
			r.facts.OldJobs = r.facts.OldJobs || startsAfterJobs
		}
		first, end := from[i].Offset, min(to[i].Offset, to[i].End)
		r.facts.Partitions = append(r.facts.Partitions, &offsetRange{Partition: from[i].Partition, From: first, To: max(first, end)})
	}
	r.to, r.topicID = uint32(len(info.Partitions)), info.ID
	r.settings, r.hash = info.Settings, settingrules.KeyHash(info.Settings)
	if delayed, err := r.cl.ScheduleStats(ctx, r.o.topic); err == nil { // an error only costs the remark
		r.facts.Delayed = delayed.Waiting
	}
	return nil
}

// same fails if a topic was deleted since the replay began. Offsets of the source mean nothing in its successor, and
// the copies in a deleted destination are gone. Like the copying itself it waits out a lost connection.
func (r *replay) same(ctx context.Context, topic string, id uint64) error {
	for {
		info, err := r.cl.DescribeTopic(ctx, topic)
		switch {
		case err == nil && info.ID != id:
			return &protocol.Error{Code: protocol.UnknownTopic, Detail: fmt.Sprintf("topic %s was deleted and created again during the replay", topic)}
		case err == nil, ctx.Err() != nil, !r.link.Down() && !errors.Is(err, client.ErrDisconnected):
			return err
		}
		_ = concurrent.Sleep(ctx, askAgain) // cancellation only shortens the wait
	}
}

// askAgain is the pause between two attempts to reach the broker.
const askAgain = 200 * time.Millisecond

// other adds the destination's name to an error, which would otherwise seem to be about the source.
func other(topic string, err error) error {
	if err != nil {
		err = fmt.Errorf("%s: %w", topic, err)
	}
	return err
}

// all copies the ranges one after another, with a progress display, and then flushes and closes the producers. A
// failure stops the copying and discards what is buffered. A message that violates the schema also stops it, but the
// messages before that one are still sent.
func (r *replay) all(parent context.Context) (err error) {
	ctx, stop := context.WithCancel(parent)
	defer stop()
	r.stop = stop
	var total int64
	for _, s := range r.facts.Partitions {
		total += int64(s.To - s.From)
	}
	r.progress = r.c.StartProgress("replay", "records", total)
	defer r.progress.Finish()
	defer func() {
		cerr := r.close(parent, r.failure())
		if err = errors.Join(r.failure(), parent.Err()); err == nil {
			err = cerr
		}
	}()
	for _, s := range r.facts.Partitions {
		err := r.copyRange(ctx, s)
		if r.invalid != nil {
			break // not a failure of the producers, which still send the messages before it
		} else if err != nil {
			r.fail(err)
			return err
		}
	}
	return nil
}

// close flushes and closes the producers. If failed is not nil, it discards their buffered messages instead, since
// those would follow a gap.
//
// The flush may wait for at most --timeout. A destination with max_backlog accepts messages only as fast as they are
// consumed, so that time starts again whenever its backlog changes. Once the context interrupt has ended, as after
// Ctrl-C, it is no longer extended.
func (r *replay) close(interrupt context.Context, failed error) (err error) {
	ctx, cancel := context.WithCancelCause(context.WithoutCancel(interrupt))
	late := time.AfterFunc(r.c.Patience(), func() { cancel(context.DeadlineExceeded) })
	defer late.Stop()
	var watching sync.WaitGroup
	defer watching.Wait()
	defer cancel(nil)
	if failed != nil {
		cancel(nil)
	}
	watching.Go(func() {
		for last := uint64(0); concurrent.Sleep(ctx, min(r.c.Patience()/4, time.Second)) == nil && interrupt.Err() == nil; {
			if b, err := r.cl.Backlog(ctx, r.o.into); err == nil && b.Messages != last {
				last = b.Messages
				late.Reset(r.c.Patience())
			}
		}
	})
	for _, s := range r.facts.Partitions {
		if s.p != nil {
			err = errors.Join(err, s.p.Close(ctx))
		}
	}
	return err
}

// fail stops the reading of the source, and keeps err if it is the first failure. A cancellation is not kept, because
// it is only the result of another failure or of an interrupt. The producers' callbacks also call it, from their own
// goroutines.
func (r *replay) fail(err error) {
	r.mu.Lock()
	if r.failed == nil && !errors.Is(err, context.Canceled) {
		r.failed = err
	}
	r.mu.Unlock()
	r.stop()
}

func (r *replay) failure() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.failed
}

// frames iterates over the stored frames of one source range, including archived ones with --include-deleted. Damage is
// yielded as an error and the iteration goes on, so the caller decides whether to skip it.
func (r *replay) frames(ctx context.Context, s *offsetRange) iter.Seq2[protocol.Frame, error] {
	read := []client.ReadOption{client.OfPartition(s.Partition), client.From(protocol.At(s.From)), client.Until(protocol.At(s.To)), client.SkipCorrupt()}
	if r.o.deleted {
		read = append(read, client.IncludeDeleted())
	}
	return raw.Of(r.cl).Frames(ctx, r.o.topic, read...)
}

// dateRanges records the append time of the first readable message in each source range. A copy in the
// destination that is older than that must come from a deleted topic of the same name, and does not count as already
// copied.
func (r *replay) dateRanges(ctx context.Context) error {
	for _, s := range r.facts.Partitions {
		for f, err := range r.frames(ctx, s) {
			if errors.Is(err, protocol.Corrupt) {
				continue
			}
			if err != nil {
				return err
			}
			s.since = f.Header().Timestamp()
			break
		}
	}
	return nil
}

// copyRange copies the range of one source partition, frame by frame, and reports the progress. Damage ends it, unless
// --skip-corrupt is set. The range's offsets are valid only in the topic in which they were resolved, so once reading
// has begun, it checks that the topic was not created again in between.
func (r *replay) copyRange(ctx context.Context, s *offsetRange) error {
	if s.From == s.To {
		return nil
	}
	at, checked := s.From, false
	for f, err := range r.frames(ctx, s) {
		if !checked { // from here on Frames notices it
			if err := r.same(ctx, r.o.topic, r.topicID); err != nil {
				return err
			}
			checked = true
		}
		if damaged, ok := errors.AsType[*client.CorruptError](err); ok && r.o.skip {
			r.c.Alert("skipped: %v", damaged)
			r.facts.Damaged++
			continue
		}
		if err != nil {
			return err
		}
		if err := r.frame(ctx, s, f, &at); err != nil {
			return err
		}
		_, end := f.Span()
		r.came(&at, min(end, s.To))
	}
	if !checked {
		if err := r.same(ctx, r.o.topic, r.topicID); err != nil {
			return err
		}
	}
	r.came(&at, s.To) // count the offsets that compaction removed
	return nil
}

// came advances the progress display to the offset to. at holds the offset that was last reported, and is updated, so
// that no offset is counted twice.
func (r *replay) came(at *uint64, to uint64) {
	if to > *at {
		r.progress.Add(int64(to - *at))
		*at = to
	}
}

// frame copies the records of a frame that are within the range. It updates at as it goes, because one frame can take
// minutes at a low rate.
func (r *replay) frame(ctx context.Context, s *offsetRange, f protocol.Frame, at *uint64) error {
	prelude := f.Prelude()
	if prelude.Codec != 0 {
		return &protocol.Error{Code: protocol.Unsupported, Detail: fmt.Sprintf("%s/%d: frame at offset %d has codec %d, which this client does not support", r.o.topic, s.Partition, f.Header().Offset(), prelude.Codec)}
	}
	it := protocol.Records(f)
	for it.Next() {
		rec := &it.Record
		if rec.Offset < s.From || rec.Offset >= s.To {
			continue
		}
		if s.seen.covers(rec) {
			s.There++
			continue
		}
		if err := r.send(ctx, s, &prelude, rec); err != nil {
			return err
		}
		r.came(at, rec.Offset+1)
	}
	return it.Err()
}

// send copies one record to the destination, with its priority, what is left of its time to live, and a header with its
// original address, by which a repeat recognizes the copy. It first checks the record against the destination's schema,
// and waits for the rate limit. The publish is asynchronous, and the record is counted when it is acknowledged. A dry
// run only counts it.
func (r *replay) send(ctx context.Context, s *offsetRange, prelude *protocol.Prelude, rec *protocol.Record) error {
	if err := r.schema.Check(rec.Value); err != nil {
		source := protocol.Address{Topic: r.o.topic, Partition: s.Partition, Offset: rec.Offset}
		if r.o.skipInvalid {
			r.notCopied(source, err)
			return nil
		}
		r.invalid = refused(source, err)
		return r.invalid
	}
	m := client.Message{Topic: r.o.into, Key: rec.Key, Value: rec.Value}
	if prelude.Flags&protocol.FlagLane != 0 {
		m.Lane = client.LaneOf(prelude.Lane)
	}
	if prelude.Flags&protocol.FlagExpireAt != 0 {
		m.TTL = max(0, time.Unix(0, int64(prelude.ExpireAt)).Sub(r.c.Now()))
	}
	// Choose the partition here with or without a key. Records left for the producer to route would be overtaken by the
	// others.
	if rec.Key == nil {
		m.Partition = client.Partition(s.Partition % r.to)
	} else {
		m.Partition = client.Partition(r.hash.Partition(rec.Key, r.to))
	}
	size := len(rec.Key) + len(rec.Value) + len(rec.Headers)
	r.headers = r.headers[:0]
	for name, value, rest, ok := rec.Headers.Next(); ok; name, value, rest, ok = rest.Next() {
		r.headers = append(r.headers, client.Header{Name: string(name), Value: value})
	}
	r.address = append(r.address[:0], protocol.Address{Topic: r.o.topic, Partition: s.Partition, Offset: rec.Offset}.String()...)
	m.Headers = append(r.headers, client.Header{Name: header, Value: r.address})
	units := int64(1)
	if r.o.bytes > 0 {
		units = int64(size)
	}
	if err := r.pace.Wait(ctx, units); err != nil {
		return err
	}
	if r.o.dry {
		r.facts.Bytes += int64(size)
		s.Copied++
		return nil
	}
	offset := rec.Offset
	return r.fenced(s.p.AsyncContext(ctx, m, func(_ client.Ack, err error) {
		if err != nil {
			r.notCopied(protocol.Address{Topic: r.o.topic, Partition: s.Partition, Offset: offset}, err)
			return
		}
		r.link.Accepted()
		r.mu.Lock()
		defer r.mu.Unlock()
		r.facts.Bytes += int64(size)
		s.Copied++
	}))
}

func refused(source protocol.Address, err error) error {
	return fmt.Errorf("%s was refused: %w", source, err)
}

// isUnwanted reports whether require_match refused a message. A topic that lacks any queue refuses all messages with
// the same code, which is no reason to skip them.
func isUnwanted(err error) bool {
	_, _, named := schemawire.RefusedRecords(err)
	return named && errors.Is(err, protocol.NoDestination)
}

// notCopied handles a message that the destination has not accepted. With --skip-invalid, a refusal by the schema or by
// require_match is counted and reported, and the replay goes on. Any other error ends the replay. source is the
// message's address, which is added to errors that concern this one message.
func (r *replay) notCopied(source protocol.Address, err error) {
	invalid := errors.Is(err, protocol.SchemaViolation) || isUnwanted(err)
	if invalid || errors.Is(err, protocol.TooLarge) {
		err = refused(source, err)
	}
	if !r.o.skipInvalid || !invalid {
		r.fail(r.fenced(err))
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.facts.Invalid++
	r.c.Alert("skipped: %s", cli.Printable(cli.ErrorText(err)))
}
