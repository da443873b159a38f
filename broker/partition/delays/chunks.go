package delays

import (
	"encoding/binary"
	"math"
	"slices"

	"github.com/millrace-mq/millrace/broker/partition/checkpoint"
	"github.com/millrace-mq/millrace/broker/partition/delays/delaystate"
	"github.com/millrace-mq/millrace/storage/checkpointfile"
)

// A chunk of delayed messages is a sequence of records. A later record of a ticket replaces an earlier one.
//
//	ticket varint | size + 1 uvarint, or 0 if the ticket has left and nothing follows | place − ticket uvarint | due u64
//
// The ticket is the difference from that of the previous record.
const (
	// TicketBytes is what a record counts for in a chunk. Most take 12 bytes and none over 30, so a chunk stays below
	// twice its nominal size.
	TicketBytes = 16

	// staleFactor is how many records there may be for each waiting ticket before all are written anew. A queue that
	// drains is then rewritten whenever half of its tickets have left, so a rewrite never takes more records than the
	// changes that caused it.
	staleFactor = 3

	// ticketPage is how many tickets are listed at a time.
	ticketPage = 256
)

// savedDelays records which part of a delay queue is stored in chunks.
type savedDelays struct {
	chunks  []checkpoint.ChunkID
	records int      // in the chunks
	upTo    uint64   // the chunks have the tickets up to this one
	changed []uint64 // those of them that have changed since; a ticket may repeat
}

// noteChange is called whenever a ticket fires, moves or is cancelled. If a chunk file already holds that ticket, the
// change is noted for the next chunk. Newer tickets are saved in their final state anyway.
func (s *savedDelays) noteChange(ticket uint64) {
	if ticket <= s.upTo {
		s.changed = append(s.changed, ticket)
	}
}

// ForgetChunks stops using the chunk files of earlier checkpoints, so that the next checkpoint writes all waiting
// tickets again. Until then there are no changes to track.
func (d *Queue) ForgetChunks() { d.saved, d.OnChange = savedDelays{}, nil }

// DropStaleChunks begins anew if most of the saved records are about tickets that have left.
func (d *Queue) DropStaleChunks() {
	if d.saved.records+len(d.saved.changed) > staleFactor*d.Len() {
		d.ForgetChunks()
	}
}

// ticketWriter encodes the records of one chunk.
type ticketWriter struct {
	b        []byte
	previous uint64
	records  int
}

// add encodes one ticket for a checkpoint's chunk. A ticket that is no longer waiting gets an entry without data, which
// removes it when the chunk is loaded.
func (w *ticketWriter) add(ticket uint64, t *delaystate.Ticket, waiting bool) {
	w.b = binary.AppendVarint(w.b, int64(ticket-w.previous))
	w.previous = ticket
	w.records++
	if !waiting {
		w.b = append(w.b, 0)
		return
	}
	w.b = binary.AppendUvarint(w.b, uint64(t.Size)+1)
	w.b = binary.AppendUvarint(w.b, t.Place()-ticket)
	w.b = binary.BigEndian.AppendUint64(w.b, uint64(t.Due))
}

// appendUnsaved encodes the changed tickets and then the new ones, in no more than most records. It returns how many of
// the changes it has taken, and the last ticket that is then saved.
func (d *Queue) appendUnsaved(w *ticketWriter, most int) (changes int, upTo uint64) {
	changes = min(len(d.saved.changed), most)
	for _, ticket := range d.saved.changed[:changes] {
		t, _, waiting := d.Get(ticket)
		w.add(ticket, &t, waiting)
	}
	upTo = d.saved.upTo
	var page [ticketPage]delaystate.Ticket
	for w.records < most {
		tickets := d.List(upTo, 0, min(ticketPage, most-w.records), page[:0])
		if len(tickets) == 0 {
			break
		}
		for i := range tickets {
			upTo = tickets[i].Index
			w.add(upTo, &tickets[i], true)
		}
	}
	return changes, upTo
}

// CutChunk encodes about size bytes of unsaved tickets into buf, as the next chunk file of a checkpoint, and from then
// on treats them as saved. It reports false if there are too few to be worth a file; those go into the checkpoint
// itself. The first test is only an estimate that saves the encoding.
func (d *Queue) CutChunk(buf *[]byte, size int) bool {
	s := &d.saved
	if (d.Len()+len(s.changed))*TicketBytes <= checkpoint.LeastChunk(size) {
		return false
	}
	w := ticketWriter{b: (*buf)[:0]}
	changes, upTo := d.appendUnsaved(&w, size/TicketBytes+1)
	*buf = w.b
	if w.records*TicketBytes <= checkpoint.LeastChunk(size) {
		return false
	}
	s.chunks = append(s.chunks, checkpointfile.IDOf(w.b))
	s.records += w.records
	s.upTo = upTo
	s.changed = s.changed[changes:]
	if len(s.changed) <= ticketPage { // releases the memory of those that were saved
		s.changed = slices.Clone(s.changed)
	}
	d.OnChange = s.noteChange
	return true
}

// AppendBody encodes the delayed batches for the main part of a checkpoint. If they are saved in chunk files instead,
// it encodes an empty queue, and SaveChunked adds the section that refers to the chunks.
func (d *Queue) AppendBody(dst []byte) []byte {
	if len(d.saved.chunks) > 0 {
		return new(delaystate.Book).AppendSnapshot(dst)
	}
	return d.Book.AppendSnapshot(dst)
}

// SaveChunked appends the checkpoint section of a queue that has chunks.
//
//	count u32 | count × ( ID u64 ) | the last ticket of the chunks u64 | the rest, as a chunk
func (d *Queue) SaveChunked(dst []byte) []byte {
	if len(d.saved.chunks) == 0 {
		return dst
	}
	dst = binary.BigEndian.AppendUint32(dst, uint32(len(d.saved.chunks)))
	for _, id := range d.saved.chunks {
		dst = binary.BigEndian.AppendUint64(dst, id)
	}
	w := ticketWriter{b: binary.BigEndian.AppendUint64(dst, d.saved.upTo)}
	d.appendUnsaved(&w, math.MaxInt)
	return w.b
}

// RestoreChunked rebuilds the delayed batches from the checkpoint section that SaveChunked wrote. It loads the listed
// chunk files in order, and then applies the newer changes that the section itself holds. It remembers the chunks, so
// that the next checkpoint can reuse them.
func (d *Queue) RestoreChunked(b []byte, load checkpoint.ChunkLoader, now int64) error {
	d.Reset(now)
	s, r := &d.saved, checkpoint.Reader{Rest: b}
	for range r.Count(8) {
		id := r.U64()
		err := load.Read(id, func(data []byte) error {
			records, err := d.applyChunk(data)
			s.records += records
			return err
		})
		if err != nil {
			return err
		}
		s.chunks = append(s.chunks, id)
	}
	s.upTo = r.U64()
	if r.Bad {
		return checkpoint.ErrFormat
	}
	d.OnChange = s.noteChange // the rest is not in the chunks
	_, err := d.applyChunk(r.Rest)
	return err
}

// applyChunk applies one chunk of a checkpoint to the delayed batches, and returns its number of entries. An entry adds
// a ticket, updates one from an earlier chunk, or, if its size is 0, removes one. The format is at the top of this
// file.
func (d *Queue) applyChunk(b []byte) (records int, err error) {
	r := checkpoint.Reader{Rest: b}
	var ticket uint64
	for ; len(r.Rest) > 0; records++ {
		ticket += uint64(r.Varint())
		size := r.Uvarint()
		// Fired removes the ticket.
		if size == 0 && !r.Bad {
			d.Fired(ticket)
			continue
		}
		t := delaystate.Ticket{Index: ticket, Size: uint32(size - 1)}
		if distance := r.Uvarint(); distance > 0 {
			t.Carried = ticket + distance
		}
		t.Due = int64(r.U64())
		if r.Bad || size-1 > math.MaxUint32 {
			return records, checkpoint.ErrFormat
		}
		known := d.Len()
		// If the number of tickets has not grown, the ticket was known. Add has then updated only where its record is, so
		// the due time is set separately.
		if d.Add(t); d.Len() == known {
			d.Move(ticket, t.Due)
		}
	}
	return records, nil
}

// Chunks lists the chunks that the next checkpoint refers to.
func (d *Queue) Chunks() []checkpoint.ChunkID { return d.saved.chunks }
