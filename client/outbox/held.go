package outbox

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/client/recordjson"
)

// A refused row holds back the later rows with its key. Those are not marked in the table, so they continue by
// themselves once the refused row is retried or deleted, and no cleanup of refused rows can remove them.

// maxSkipped is how many refused and held rows of a topic the relay passes to reach other keys. Each round lists them.
const maxSkipped = 20_000

// rowID identifies a row, also in a database that was restored and uses its numbers again.
type rowID struct {
	seq     int64
	created float64
}

// listedRow is a waiting or refused row without its message.
type listedRow struct {
	rowID
	refused bool
}

// keyDigest stands for a key of any length. The zero value means no key, or one that cannot be read.
type keyDigest [sha256.Size]byte

func digestOfKey(r *row) keyDigest {
	key := recordjson.Key(bytes.TrimSpace(r.line))
	if key == nil {
		return keyDigest{}
	}
	return sha256.Sum256(key)
}

// blockedKeys has the number of the oldest refused row of each key.
type blockedKeys map[keyDigest]int64

func (b blockedKeys) add(key keyDigest, seq int64) {
	oldest, known := b[key]
	if key != (keyDigest{}) && (!known || seq < oldest) {
		b[key] = seq
	}
}

func (b blockedKeys) holds(key keyDigest, seq int64) bool {
	oldest, known := b[key]
	return known && oldest < seq
}

// skippedRows has the keys of a topic's refused and held rows, so that each of their messages is read only once.
type skippedRows map[rowID]keyDigest

// page returns the oldest waiting rows of a topic that no refused row holds back. found says that more rows may
// follow, even if it returns none.
func (s *skippedRows) page(
	ctx context.Context, tx transaction, room *room, topic string, f *floor,
) (page []row, found bool, err error) {
	limit := min(len(*s), maxSkipped) + pageRows
	listed, err := tx.list(ctx, topic, f.seq, limit)
	if err != nil {
		return nil, false, err
	}
	if !f.holdsFor(listed) {
		return nil, true, nil
	}
	if i := slices.IndexFunc(listed, func(l listedRow) bool { return !l.refused }); i >= 0 {
		f.raise(listed[i].seq, listed)
	} else if len(listed) < limit {
		f.raise(noRow, listed)
	}
	blocked, unread := s.keep(listed)
	if len(unread) == 0 {
		return nil, false, nil
	}
	rows, err := tx.rowsWithNumbers(ctx, room, topic, unread[:min(len(unread), pageRows)])
	if err != nil {
		return nil, false, err
	}

	room.partial = room.partial || len(listed) == limit

	refused := make(map[rowID]bool, len(listed))
	for _, l := range listed {
		refused[l.rowID] = l.refused
	}
	for _, r := range rows {
		id, key := rowID{r.seq, r.created}, digestOfKey(&r)
		switch {
		case refused[id]:
			blocked.add(key, r.seq)
			(*s)[id] = key
		case blocked.holds(key, r.seq):
			(*s)[id] = key
		default:
			page = append(page, r)
		}
	}
	return page, len(rows) > 0 || room.needed > 0, nil
}

// keep forgets the rows that are gone or may continue. It returns the keys that the others block, and the numbers of the
// listed rows whose messages must be read.
func (s *skippedRows) keep(listed []listedRow) (blocked blockedKeys, unread []int64) {
	kept := make(skippedRows, len(*s))
	blocked = blockedKeys{}
	for _, l := range listed {
		key, known := (*s)[l.rowID]
		switch {
		case known && l.refused:
			blocked.add(key, l.seq)
			kept[l.rowID] = key
		case known && blocked.holds(key, l.seq):
			kept[l.rowID] = key
		default:
			unread = append(unread, l.seq)
		}
	}
	*s = kept
	return blocked, unread
}

// checkLimit fails if skipped rows fill the whole listing, so that the relay cannot see the rows behind them.
func (s skippedRows) checkLimit() error {
	if len(s) < maxSkipped+pageRows {
		return nil
	}
	return fmt.Errorf("more than %d rows were refused or wait behind a refused row with their key: retry or delete the refused ones", maxSkipped)
}

// account keeps the rows if they fit into the limit for all topics. Otherwise it forgets them, and fails.
func (s *skippedRows) account(h *holding) error {
	if h.resize(int64(len(*s))) {
		return nil
	}
	*s = nil
	h.resize(0)
	return fmt.Errorf("more than %d rows of all topics were refused or wait behind a refused row with their key: "+
		"retry or delete the refused ones", skippedRowsLimit)
}
