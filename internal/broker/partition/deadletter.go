package partition

import (
	"context"
	"errors"
	"math"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/broker/boundary"
	"github.com/millrace-mq/millrace/broker/queue"
	"github.com/millrace-mq/millrace/broker/wait"
	"github.com/millrace-mq/millrace/internal/broker/health"
	"github.com/millrace-mq/millrace/internal/broker/partition/appender"
	"github.com/millrace-mq/millrace/internal/broker/partition/env"
	"github.com/millrace-mq/millrace/internal/broker/partition/logread"
	"github.com/millrace-mq/millrace/internal/message/activity"
	"github.com/millrace-mq/millrace/internal/message/deadheader"
	"github.com/millrace-mq/millrace/internal/message/queuesettings"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// DeadLetterSubscription is the subscription through which dead letters are inspected, redriven and dropped.
const DeadLetterSubscription = queuesettings.DeadLetterQueue

// deadLetterBatch is how many messages are dead-lettered at a time.
const deadLetterBatch = 256

// DeadLetterTopic is the destination of dead letters. Its partitions may be led by other nodes.
type DeadLetterTopic interface {
	ID() uint64
	Partitions() int
	// End returns the committed end offset of partition n, or a lower one.
	End(ctx context.Context, n uint32) (uint64, error)
	// Find calls FindLetters on partition n.
	Find(ctx context.Context, n uint32, q *LetterQuery) ([]uint64, error)
	// Append calls AppendLetters on partition n.
	Append(ctx context.Context, n uint32, q *LetterQuery, frames []byte) (appended bool, err error)
}

// LetterQuery describes a search for dead letters.
type LetterQuery struct {
	Source  LetterSource
	Offsets []uint64 // of the messages, in the source partition
	From    uint64   // where the search starts in the dead-letter partition

	// A restored source delivers messages again, and reuses offsets. Letters from before Restored, in ns since 1970,
	// belong to the deleted topic, except open ones below RestoredEnd, which is DyingEnd at the cut. Both are 0 for any
	// other source.
	Restored    int64  `json:",omitempty"`
	RestoredEnd uint64 `json:",omitempty"`
}

// predates reports whether a letter in this partition, of the message at offset, is only the deleted topic's.
func (p *Partition) predates(q *LetterQuery, offset uint64, letter *protocol.Record) bool {
	text, _ := letter.Headers.Get(deadheader.DeadAt)
	died, err := time.Parse(time.RFC3339Nano, string(text))
	if q.Restored == 0 || err != nil || died.UnixNano() >= q.Restored {
		return false
	}
	if offset >= q.RestoredEnd {
		return true
	}
	st := p.lockState()
	defer p.unlockState()
	letters := st.queueNamed(DeadLetterSubscription) // a redrive of a settled letter went to the deleted topic
	return letters != nil && (letter.Offset < letters.machine.Floor() || letters.machine.State(letter.Offset) == protocol.StateSettled)
}

// DyingEnd returns the offset after the last message that waits for its dead letter, or 0 if none does.
func DyingEnd(p *Partition) (end uint64) {
	st := p.lockState()
	defer p.unlockState()
	for _, q := range st.queues {
		for _, d := range q.machine.Dying(math.MaxInt, nil) {
			end = max(end, d.Offset+1)
		}
	}
	return end
}

// deadLetters is the work list of dead-lettering. The package comment describes the protocol.
type deadLetters struct {
	pending *wait.Pool[*Partition]
	turn    env.LongLock // held during a round, so that no message is moved twice at a time
}

// RunDeadLetters calls DeadLetter whenever messages are pending, until ctx ends.
func (rt *Runtime) RunDeadLetters(ctx context.Context) {
	retry := time.NewTimer(0)
	defer retry.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-rt.deadLetters.pending.Filled:
		case <-retry.C:
		}
		if rt.DeadLetter(ctx) {
			retry.Reset(env.RetryPause)
		}
	}
}

// DeadLetter moves every pending message to its dead-letter topic, and reports whether some could not be moved.
func (rt *Runtime) DeadLetter(ctx context.Context) (left bool) {
	defer rt.HoldDeadLetters()()
	var again []*Partition
	for _, p := range rt.deadLetters.pending.Take() {
		if err := p.served.Attempted(health.DeadLetters, p.deadLetter(ctx)); p.Failed(err) && ctx.Err() == nil {
			rt.Counts.DeadLetterErrors.Add(1)
			rt.Log.Warn("cannot move dead messages to the dead-letter topic now", "error", p.served.At(err))
			again = append(again, p)
		}
	}
	rt.deadLetters.pending.PutBack(again)
	return len(again) > 0
}

// HoldDeadLetters waits for a running round of DeadLetter and keeps others from starting until release is called.
func (rt *Runtime) HoldDeadLetters() (release func()) {
	rt.deadLetters.turn.Lock()
	return rt.deadLetters.turn.Unlock
}

// deadLetter moves the partition's pending messages until none is left or each queue has failed.
func (p *Partition) deadLetter(ctx context.Context) error {
	var errs []error
	for _, q := range p.state.list() {
		for more := true; more; {
			var err error
			if more, err = p.deadLetterSome(ctx, q); err != nil {
				errs, more = append(errs, err), false
			}
		}
	}
	return errors.Join(errs...)
}

// deadLetterSome moves one batch of q's pending messages. more is false if there were none.
func (p *Partition) deadLetterSome(ctx context.Context, q *queueState) (more bool, err error) {
	if _, err := p.openServed(); err != nil {
		return false, err
	}
	var dying []queue.Dying
	if !q.removed {
		dying = q.machine.Dying(deadLetterBatch, nil)
	}
	target, source := q.spec.DeadLetter, q.source()
	mayHaveSteps := q.batches != nil || p.transactions.used()
	p.unlockState()
	if len(dying) == 0 {
		return false, nil
	}
	done := dying
	if target != protocol.NoDeadLetter { // otherwise the subscription was altered since they died
		if mayHaveSteps {
			if err := q.recordDeadSteps(dying); err != nil {
				return false, p.noteRefused(q.generation, activity.OfDeadLetter, err, target)
			}
		}
		to, err := p.topic.DeadLetterTopic(ctx, target)
		if err != nil {
			return false, p.noteRefused(q.generation, activity.OfDeadLetter, err, target)
		}
		sender := letterSender{p, source, to}
		if done, err = sender.send(ctx, dying, q.lettersMayExist.Load()); err != nil {
			q.lettersMayExist.Store(true)
			return false, p.noteRefused(q.generation, activity.OfDeadLetter, err, target)
		}
		if len(done) == len(dying) && len(dying) < deadLetterBatch {
			q.lettersMayExist.Store(false) // every pending message has been searched for
		} else if len(done) == 0 {
			q.lettersMayExist.Store(true) // a former leader sent some of them
			return true, nil
		}
	}
	if err := p.markDead(ctx, q, done); err != nil {
		q.lettersMayExist.Store(true)
		return false, err
	}
	return true, nil
}

// letterSender sends the dead letters of one queue in one partition. It holds no lock of the source.
type letterSender struct {
	from   *Partition
	source LetterSource
	to     DeadLetterTopic
}

// send appends the letters of some of dying, and returns the messages whose letter is now committed. With
// search it first looks for the letters of an earlier attempt.
func (s *letterSender) send(ctx context.Context, dying []queue.Dying, search bool) (done []queue.Dying, err error) {
	place := LetterPartition(s.source.Partition, s.to.Partitions())
	end, err := s.to.End(ctx, place)
	if err != nil {
		return nil, err
	}
	missing := dying
	if search {
		if done, missing, err = s.find(ctx, dying); err != nil {
			return nil, err
		}
	}
	// The SETTLE that marked them must be committed before their letters, or they could die twice. On a cluster
	// this also confirms leadership after end was read, so the letters of any later leader come after end.
	if err := s.from.served.Flush(ctx); err != nil {
		return nil, err
	}
	frames, n, err := s.compose(missing)
	if err != nil {
		return nil, err
	}
	if len(frames) > 0 {
		appended, err := s.to.Append(ctx, place, &LetterQuery{Source: s.source, Offsets: offsetsOf(missing[:n]), From: end}, frames)
		if err != nil || !appended {
			return nil, err
		}
	}
	return append(done, missing[:n]...), nil
}

// find splits dying into the messages that already have a letter and those that have none.
func (s *letterSender) find(ctx context.Context, dying []queue.Dying) (have, missing []queue.Dying, err error) {
	ranges := make(map[uint32]uint64)
	for _, d := range dying {
		LetterRanges(ranges, s.to.ID(), s.to.Partitions(), s.source.Partition, d.Mark)
	}
	var found []uint64
	for n, from := range ranges {
		more, err := s.to.Find(ctx, n, &LetterQuery{Source: s.source, Offsets: offsetsOf(dying), From: from})
		if err != nil {
			return nil, nil, err
		}
		found = append(found, more...)
	}
	for _, d := range dying {
		if slices.Contains(found, d.Offset) {
			have = append(have, d)
		} else {
			missing = append(missing, d)
		}
	}
	return have, missing, nil
}

// compose returns the letters of the first n of dying, each with the priority of its message.
//
// Bounds: about deadLetterBytes, but at least one letter.
func (s *letterSender) compose(dying []queue.Dying) (frames []byte, n int, err error) {
	r := s.from.Log().FrameReader()
	defer r.Close()
	var batch protocol.Batch // the frame that is being filled
	seal := func() {
		if batch.Len() > 0 {
			frames = append(frames, batch.Seal()...)
			batch.Reset()
		}
	}
	now, letters := s.from.rt.Now(), 0
	for ; n < len(dying) && len(frames)+batch.Size() < deadLetterBytes; n++ {
		rec, lane, err := logread.Record(r, dying[n].Offset)
		switch {
		case err != nil && !logread.Unreadable(err), s.from.served.HandOverUnlessLost(dying[n].Offset, err):
			return nil, 0, err
		case err != nil:
			if !s.from.compacted([]protocol.Grant{{Base: dying[n].Offset, Records: 1}}, protocol.NoStop) { // expected in a share group
				s.from.rt.Log.Error("cannot read a dead message; its dead letter has no value", "offset", dying[n].Offset, "error", s.from.served.At(err))
			}
			rec = protocol.Record{Headers: s.source.Unreadable(&dying[n], now)}
		case rec.Span > 1 && rec.Offset != dying[n].Offset: // an opaque frame has one letter, that of its first offset
			continue
		default:
			rec.Headers = s.source.Headers(&dying[n], now, rec.Headers)
		}
		if letters > 0 && protocol.RecordSize(rec.Key, rec.Value, rec.Headers) > deadLetterBytes {
			break // a large letter is sent alone
		}
		if lane != batch.Prelude.EffectiveLane() {
			seal()
			batch.Prelude = (protocol.Prelude{})
			if lane != protocol.LaneNormal {
				batch.Prelude = protocol.Prelude{Flags: protocol.FlagLane, Lane: lane}
			}
		}
		if err := batch.Add(rec.Key, rec.Value, rec.Headers); err != nil {
			return nil, 0, err
		}
		letters++
	}
	seal()
	return frames, n, nil
}

func offsetsOf(dying []queue.Dying) []uint64 {
	list := make([]uint64, len(dying))
	for i := range dying {
		list[i] = dying[i].Offset
	}
	return list
}

// FindLetters returns those of q.Offsets that have a letter in this partition, from q.From to the written end.
//
// Durability: the letters that it finds are committed.
func (p *Partition) FindLetters(ctx context.Context, q *LetterQuery) (found []uint64, err error) {
	log, err := p.served.Ready()
	if err != nil {
		return nil, err
	}
	end := log.Written().Offset
	if err := p.served.Flush(ctx); err != nil {
		return nil, p.served.At(err)
	}
	wanted := make(map[uint64]bool, len(q.Offsets))
	for _, offset := range q.Offsets {
		wanted[offset] = true
	}
	err = logread.ScanRecordsBetween(log, q.From, end, p.served.HandOverUnlessLost, func(r *protocol.Record) {
		if offset, mine := q.Source.Offset(r.Headers); mine && wanted[offset] && !p.predates(q, offset, r) {
			found, wanted[offset] = append(found, offset), false
		}
	})
	return found, err
}

// AppendLetters appends frames of dead letters and waits for their commit. On a cluster a former and a current
// leader of the source may both send them, so it appends nothing if FindLetters finds any of them.
func (p *Partition) AppendLetters(ctx context.Context, q *LetterQuery, frames []byte) (appended bool, err error) {
	run, err := protocol.CheckRun(frames, protocol.MaxMessageBytes+protocol.MaxHeaders)
	if err != nil {
		return false, err
	}
	end, appended, err := p.appendLettersOnce(ctx, q, run)
	if !appended {
		return false, err
	}
	p.WakeTail(false)
	p.rt.Counts.DeadLetters.Add(run.Records)
	boundary.Reached("dead-letter-written")
	if err := p.WaitDurable(ctx, end.Index); err != nil {
		return false, err
	}
	boundary.Reached("dead-letter-appended")
	return true, nil
}

// appendLettersOnce searches and appends under one lock.
func (p *Partition) appendLettersOnce(ctx context.Context, q *LetterQuery, run protocol.Run) (end storage.End, appended bool, err error) {
	if p.Replicated() {
		p.receiving.Lock()
		defer p.receiving.Unlock()
		if q.From < p.log.Written().Offset {
			if found, err := p.FindLetters(ctx, q); err != nil || len(found) > 0 {
				return end, false, err
			}
		}
	}
	end, err = (&publication{part: p, kind: appender.Letters, sync: true}).storePlain([]storage.Entry{{Run: run}})
	return end, err == nil, err
}

// deadLetterBytes is the size at which a batch of dead letters is closed.
const deadLetterBytes = 1 << 20

// markDead records that the letters of dying are committed.
func (p *Partition) markDead(ctx context.Context, q *queueState, dying []queue.Dying) error {
	st, err := p.openStateForChange(p.log)
	if err != nil {
		return err
	}
	st.record.Generation = q.generation
	if !q.removed {
		for i := range dying {
			q.machine.Died(dying[i].Offset, &st.record)
		}
	}
	index, ready, err := p.appendSettled(p.log, q)
	boundary.Reached("dead-appended")
	p.unlockState(q)
	if err != nil {
		return err
	}
	q.wakeNext(ready) // an ordered key is free
	p.rt.Counts.Dead.Add(uint64(len(dying)))
	return p.served.AwaitCommit(ctx, index)
}

// source identifies q in its dead letters.
func (q *queueState) source() LetterSource {
	return LetterSource{Topic: q.part.topic.Name(), Partition: q.part.number, Subscription: q.spec.Name, Generation: q.generation}
}

// deadLetterMark is where the dead letters of q end now; 0 if there are none yet.
func (p *Partition) deadLetterMark(q *queueState) uint64 {
	if q.spec.DeadLetter == protocol.NoDeadLetter {
		return 0
	}
	return p.topic.DeadLetterMark(q.spec.DeadLetter, p.number)
}
