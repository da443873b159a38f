package letters

import (
	"cmp"
	"context"

	"github.com/millrace-mq/millrace/broker/boundary"
	"github.com/millrace-mq/millrace/broker/partition/env"
	"github.com/millrace-mq/millrace/broker/partition/log/logread"
	"github.com/millrace-mq/millrace/broker/partition/log/partlog"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// ReceiverHost is the partition that stores letters.
type ReceiverHost interface {
	// Settled reports whether the letter at an offset has been redriven or dropped.
	Settled(offset uint64) bool
	// FirstOpen returns an offset before which all letters have been redriven or dropped.
	FirstOpen() uint64
	// Replace removes earlier letters if they are waiting.
	Replace(ctx context.Context, list []Replacement) error
	// Store appends letters and starts their flush. It may use the disk's reserve.
	Store(run protocol.Run) (storage.End, error)
}

// Receiver stores and finds letters in a partition of a dead-letter topic.
//
// Ownership: safe for concurrent use.
type Receiver struct {
	log  *partlog.Log
	host ReceiverHost
	turn env.LongLock // held while letters are searched for and appended

	newest newestLetters // guarded by turn
}

// NewReceiver returns the Receiver of a partition.
func NewReceiver(log *partlog.Log, host ReceiverHost) *Receiver {
	return &Receiver{log: log, host: host, turn: env.NewLongLock()}
}

// LetterQuery describes a search for dead letters.
type LetterQuery struct {
	Source  LetterSource
	Offsets []uint64 // of the messages, in the source partition
	From    uint64   // where the search starts in the dead-letter partition

	// Newest limits the search to the last logread.SearchBytes of the partition, and ends it when all are found.
	Newest bool `json:",omitempty"`

	// OrLater also finds one letter of a message after the last of Offsets, if there is one. It needs metadata level 10.
	OrLater bool `json:",omitempty"`

	// ReplayedFrom is when the oldest of the messages was published, in ns since 1970, if a rewind has followed. Otherwise
	// it is 0. Append then lets their new letters replace the earlier ones.
	ReplayedFrom int64 `json:",omitempty"`

	// A source that was restored from a backup delivers messages again, and reuses offsets. Restored is the time of the
	// restore, in ns since 1970. Older letters belong to the deleted topic, except for waiting letters of messages below
	// the offset RestoredEnd, which is the source's DyingEnd at the time of the backup. Both fields are 0 for any other
	// source.
	Restored    int64  `json:",omitempty"`
	RestoredEnd uint64 `json:",omitempty"`
}

// Find returns those messages of q.Offsets that already have a letter in this partition, so that a sender whose earlier
// attempt was interrupted does not write it twice. It searches from q.From to the written end.
//
// Durability: the letters that it finds are committed.
func (r *Receiver) Find(ctx context.Context, q *LetterQuery) (found []uint64, err error) {
	log, end, err := r.committed(ctx)
	if err != nil {
		return nil, err
	}
	wanted := make(map[uint64]bool, len(q.Offsets))
	for _, offset := range q.Offsets {
		wanted[offset] = true
	}
	origins := originReader{source: &q.Source, frames: log.FrameReader()}
	defer origins.frames.Close()
	missing, seeksLater := len(wanted), q.OrLater && len(q.Offsets) > 0
	match := func(letter *protocol.Record) bool {
		offset, mine := q.Source.Offset(letter.Headers)
		later := seeksLater && offset > q.Offsets[len(q.Offsets)-1]
		if !mine || !wanted[offset] && !later || !origins.genuine(letter) || r.predates(q, offset, letter) {
			return false
		}
		found, wanted[offset] = append(found, offset), false
		if later {
			seeksLater = false
		} else {
			missing--
		}
		return missing == 0
	}
	if q.Newest {
		err = logread.ScanNewestRecords(ctx, log, logread.Range{From: q.From, To: end}, match)
		return found, cmp.Or(err, origins.err)
	}
	err = logread.ScanRecords(log, q.From, end, r.log.HandOverUnlessLost, func(l *protocol.Record) { match(l) })
	return found, cmp.Or(err, origins.err)
}

// originReader recognizes the letters of a source during one search.
type originReader struct {
	source *LetterSource
	frames *storage.FrameReader
	err    error // the first; it voids the search
}

// genuine reports whether a letter whose headers name the source can be trusted. A group skips the records that have
// letters, and any user who may write to this topic can publish any headers. So a group's letter counts only if the
// broker has marked its frame.
func (o *originReader) genuine(letter *protocol.Record) bool {
	if !o.source.isGroup() {
		return true
	}
	frame, err := o.frames.Excerpt(letter.Offset)
	o.err = cmp.Or(o.err, err)
	return err == nil && frame.IsGroupLetter()
}

// committed returns the log and its written end, once that is committed.
func (r *Receiver) committed(ctx context.Context) (log *storage.Log, end uint64, err error) {
	if log, err = r.log.Ready(); err != nil {
		return nil, 0, err
	}
	end = log.Written().Offset
	if err := r.log.Flush(ctx); err != nil {
		return nil, 0, r.log.At(err)
	}
	return log, end, nil
}

// predates reports whether a letter only seems to belong to the message at offset. A topic that was restored from a
// backup reuses offsets, so the letter may be that of a message of the topic that it has replaced. See
// LetterQuery.Restored.
func (r *Receiver) predates(q *LetterQuery, offset uint64, letter *protocol.Record) bool {
	if q.Source.isGroup() && r.host.Settled(letter.Offset) { // after a seek, the record can die again
		return true
	}
	if q.Restored == 0 || !deadBefore(letter.Headers, q.Restored) {
		return false
	}
	if offset >= q.RestoredEnd {
		return true
	}
	return r.host.Settled(letter.Offset) // its redrive went to the deleted topic
}

// Append appends frames of dead letters and waits for their commit. On a cluster a former and a current
// leader of the source may both send them, so it appends nothing if Find finds any of them.
func (r *Receiver) Append(ctx context.Context, q *LetterQuery, frames []byte) (appended bool, err error) {
	run, err := protocol.CheckRun(frames, protocol.MaxMessageBytes+protocol.MaxHeaders)
	if err != nil {
		return false, err
	}
	if err := r.admit(ctx, &q.Source, int64(len(frames))); err != nil {
		return false, err
	}
	end, appended, err := r.appendOnce(ctx, q, run)
	if !appended {
		return false, err
	}
	r.log.WakeTail(false) // wakes the readers, without serving one on this goroutine
	r.log.Node.Counts.DeadLetters.Add(run.Records)
	boundary.Reached("dead-letter-written")
	if err := r.log.WaitDurable(ctx, end.Index); err != nil {
		return false, err
	}
	boundary.Reached("dead-letter-appended")
	if q.ReplayedFrom == 0 {
		return true, nil
	}
	return true, r.replaceEarlier(ctx, q, logread.Range{From: end.Offset - run.Records, To: end.Offset})
}

// appendOnce appends the letters unless one of them is already stored. Only a cluster needs the search, because only
// there can two leaders of the source send the same letters. The lock keeps the second from searching before the first
// has appended.
func (r *Receiver) appendOnce(ctx context.Context, q *LetterQuery, run protocol.Run) (end storage.End, appended bool, err error) {
	if r.log.Replicated() {
		r.turn.Lock()
		defer r.turn.Unlock()
		if q.From < r.log.Storage.Written().Offset {
			if found, err := r.Find(ctx, q); err != nil || len(found) > 0 {
				return end, false, err
			}
		}
	}
	end, err = r.host.Store(run)
	return end, err == nil, err
}
