package letters

import (
	"cmp"
	"context"
	"time"

	"github.com/millrace-mq/millrace/broker/partition/log/logread"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// This file finds the records that a group has given up, for a member that goes back to before them. A letter is
// written after its record, so the search begins at the time of the member's first record.

// clockSlack is how far the clock of the letters' leader may be behind that of the records' leader.
const clockSlack = 10 * time.Minute

// PageQuery asks for the letters of a group's records from an offset on, whether they wait or were settled.
type PageQuery struct {
	Source LetterSource
	First  uint64                  // in the source partition
	Since  int64                   // no such letter was appended earlier, in ns since 1970
	From   protocol.LetterPosition // the search has covered what lies before

	// Restored is when the source was restored from a backup, in ns since 1970, or 0.
	Restored int64 `json:",omitempty"`
}

// Page is the result of a search that has read about logread.SearchBytes at most.
type Page struct {
	Letters []FoundLetter           `json:",omitempty"`
	More    bool                    `json:",omitempty"`
	Next    protocol.LetterPosition `json:",omitzero"` // if there is more
}

// FoundLetter is the origin of a letter.
type FoundLetter struct {
	Offset uint64 // in the source partition
	DeadAt int64  // ns since 1970
}

// ListForGroup adds one page of the letters that m asks for to reply. The caller has checked that the member owns the
// partition.
func (s *Sender) ListForGroup(ctx context.Context, m *protocol.GroupResume, reply *protocol.GroupResumeReply) error {
	topic, log := s.log.Topic.Name(), s.log.Storage
	target := settingrules.DefaultDeadLetter(topic)
	var appended int64
	unread := logread.Range{From: m.Offset, To: log.Visible().Offset}
	err := logread.ScanRecordsWhile(log, unread, func(r *protocol.Record) bool {
		appended = int64(r.Timestamp)
		return false
	})
	if err != nil || appended == 0 || target == protocol.NoDeadLetter {
		return err
	}
	if err := s.groupTurn.LockUnlessDone(ctx); err != nil { // a former owner's letter may be on its way
		return err
	}
	s.groupTurn.Unlock()
	query := PageQuery{Source: s.sourceOf(m.Group), First: m.Offset, Since: appended - int64(clockSlack), From: m.From}
	page, err := s.host.FindPage(ctx, target, &query)
	if err != nil {
		return err
	}
	for _, letter := range page.Letters {
		// A letter that is older than the record belongs to a deleted topic of this name, or to a lost record.
		// That covers every offset from the end of a restored log on, whose records were appended after the restore.
		newer, err := log.SeekTime(letter.DeadAt + 1)
		if err != nil {
			return err
		}
		if letter.Offset < newer {
			reply.Letters = append(reply.Letters, letter.Offset)
		}
	}
	reply.More, reply.Next = page.More, page.Next
	return nil
}

// FindPage searches this partition, from the offset in q.From on.
//
// Durability: the letters that it finds are committed.
func (r *Receiver) FindPage(ctx context.Context, q *PageQuery) (page Page, err error) {
	log, end, err := r.committed(ctx)
	if err != nil {
		return page, err
	}
	if _, err := r.log.ReadBarrier(ctx); err != nil { // a former leader lacks the newest letters
		return page, err
	}
	from, err := log.SeekTime(q.Since)
	if err != nil {
		return page, err
	}
	from = max(from, q.From.Offset)
	left := logread.SearchBytes
	origins := originReader{source: &q.Source, frames: log.FrameReader()}
	defer origins.frames.Close()
	err = logread.ScanRecordsUntil(log, from, end, r.log.HandOverUnlessLost, func(letter *protocol.Record) bool {
		if letter.Offset < from { // its frame began earlier
			return false
		}
		if left <= 0 || len(page.Letters) == protocol.MaxResumeLetters {
			page.More, page.Next = true, protocol.LetterPosition{Partition: r.log.Number, Offset: letter.Offset}
			return true
		}
		left -= logread.SearchCost(letter)
		offset, mine := q.Source.Offset(letter.Headers)
		if !mine || offset < q.First || !origins.genuine(letter) {
			return false
		}
		died, _ := deadAt(letter.Headers) // a letter without a time is older than any record
		died = min(died, int64(letter.Timestamp)+int64(clockSlack))
		// A letter from before a restore is left out if it is settled. Its redriven copy may have gone to the topic that the
		// restore replaced, so the restored record may be the only one left.
		if outdated := died < q.Restored && r.host.Settled(letter.Offset); !outdated {
			page.Letters = append(page.Letters, FoundLetter{Offset: offset, DeadAt: died})
		}
		return false
	})
	return page, cmp.Or(err, origins.err)
}
