package cronstate

import (
	"math"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/cronwire"
)

// A large table is saved as a sequence of chunks, each with the schedules that have changed since the one before. A chunk
// has entries as a snapshot has them, or only a CRON record that removes a schedule. A later entry replaces an earlier one.

const (
	// storedEntryBytes is about the size of a stored entry without its texts. A pending occurrence at most doubles an entry.
	storedEntryBytes = 100
	// Once the chunks are staleFactor times as large as the table, the whole table is written anew.
	staleFactor = 3
)

// saved records which part of a table is stored in chunks. The zero value means that there are no chunks.
type saved struct {
	bytes     int64    // of the chunks
	upTo      string   // the chunks have the names up to this one
	changed   []string // those of them that were created, changed or removed since
	isChanged map[string]bool
}

// noteChange records that a schedule was created, changed or removed, so that the next chunk of the checkpoint includes
// it. A name after upTo needs no note, because the chunks have not reached it yet.
func (s *saved) noteChange(name string) {
	if name > s.upTo || s.isChanged[name] {
		return
	}
	if s.isChanged == nil {
		s.isChanged = make(map[string]bool)
	}
	s.isChanged[name] = true
	s.changed = append(s.changed, name)
}

// StoredBytes estimates the size of a snapshot.
func (t *Table) StoredBytes() int64 { return t.bytes - int64(t.Len())*(entryBytes-storedEntryBytes) }

// ChunksAreStale reports whether the saved chunks have grown to several times the size of the table, because most of
// their entries were replaced or removed. The table should then be saved anew.
func (t *Table) ChunksAreStale() bool { return t.saved.bytes > staleFactor*t.StoredBytes() }

// ForgetChunks makes all schedules unsaved.
func (t *Table) ForgetChunks() { t.saved = saved{} }

// appendUnsaved encodes the changed schedules and then those after the saved names, until dst has that size. It returns
// how many of the changes it has taken, and the last name that is then saved.
func (t *Table) appendUnsaved(dst []byte, size int) (_ []byte, changes int, upTo string) {
	for ; changes < len(t.saved.changed) && len(dst) < size; changes++ {
		name := t.saved.changed[changes]
		if e := t.byName.get(name); e != nil {
			dst = e.appendTo(dst)
			continue
		}
		removal := cronwire.Record{Removed: true, Spec: cronwire.Spec{Name: name}}
		dst = removal.AppendTo(dst)
	}
	upTo = t.saved.upTo
	for e := range t.byName.after(upTo) {
		if len(dst) >= size {
			break
		}
		dst, upTo = e.appendTo(dst), e.Spec.Name
	}
	return dst, changes, upTo
}

// CutChunk encodes the next unsaved schedules into buf as a chunk of a checkpoint, and counts them as saved. The chunk
// exceeds size by less than one entry. If it would have no more than least bytes, it is not worth saving: ok is false,
// and nothing counts as saved.
func (t *Table) CutChunk(buf []byte, least, size int) (chunk []byte, ok bool) {
	chunk, changes, upTo := t.appendUnsaved(buf[:0], size)
	if len(chunk) <= least {
		return chunk, false
	}
	s := &t.saved
	s.bytes += int64(len(chunk))
	s.upTo = upTo
	for _, name := range s.changed[:changes] {
		delete(s.isChanged, name)
	}
	s.changed = s.changed[changes:]
	if len(s.changed) == 0 { // releases their memory
		s.changed, s.isChanged = nil, nil
	}
	return chunk, true
}

// AppendRest encodes the schedules that no chunk has saved yet, with the last ticket, for the checkpoint itself. They
// stay unsaved for CutChunk.
//
//	ticket u64 | the last name of the chunks str | entries, as a chunk
func (t *Table) AppendRest(dst []byte) []byte {
	dst = protocol.AppendStr(cronwire.AppendU64s(dst, t.ticket), t.saved.upTo)
	dst, _, _ = t.appendUnsaved(dst, math.MaxInt)
	return dst
}

// LoadChunk applies the next chunk.
func (l *Loader) LoadChunk(b []byte) error {
	f := protocol.FieldsOf(b)
	l.table.saved.bytes += int64(len(b))
	l.readEntries(&f)
	return f.Done("chunk of recurring schedules")
}

// LoadRest applies what AppendRest has encoded, and completes the table.
func (l *Loader) LoadRest(b []byte) error {
	f := protocol.FieldsOf(b)
	ticket := f.U64()
	l.table.saved.upTo = f.Str() // from here on changes are noted, because the chunks lack them
	l.readEntries(&f)
	l.finish(ticket)
	return f.Done("recurring schedules of a checkpoint")
}

// readEntries applies the entries of a checkpoint's chunk, each of which sets or removes one schedule.
func (l *Loader) readEntries(f *protocol.Fields) {
	for f.More() {
		if r := cronwire.ReadRecord(f); r.Removed {
			l.remove(r.Spec.Name)
		} else {
			l.readEntry(r, f)
		}
	}
}
