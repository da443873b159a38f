package producer

import (
	"slices"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
)

// checkID refuses a message whose ID is too long, or does not fit into the headers, where it is stored.
func (m *Message) checkID() error {
	switch size := HeadersSize(m.Headers) + m.idSize(); {
	case m.ID == "":
	case len(m.ID) > protocol.MaxID:
		return &protocol.Error{Code: protocol.TooLarge, Detail: "message ID", Actual: uint64(len(m.ID)), Limit: protocol.MaxID, Setting: "id"}
	case size > protocol.MaxHeaders:
		return &protocol.Error{Code: protocol.TooLarge, Detail: "headers and ID", Actual: uint64(size), Limit: protocol.MaxHeaders, Setting: "headers"}
	}
	return nil
}

// checkID is Message.checkID, and also refuses any ID if the producer has a name.
func (p *Producer) checkID(m *Message) error {
	if err := m.checkID(); err != nil {
		return err
	}
	if m.ID != "" && p.cfg.Name != "" {
		return &protocol.Error{Code: protocol.BadRequest, Detail: "a named producer cannot send a message with an ID, because the broker could not fence it",
			Hint: "use a producer without a name"}
	}
	return nil
}

// idSize returns the encoded size of the ID header.
func (m *Message) idSize() int { return 3 + len(protocol.IDHeader) + len(m.ID) }

// appendHeadersWithID encodes the ID and then the headers. The ID replaces one that the headers carry from an
// earlier message.
func appendHeadersWithID(dst protocol.Headers, m *Message) (protocol.Headers, error) {
	dst, err := dst.Append(protocol.IDHeader, []byte(m.ID))
	for i := 0; i < len(m.Headers) && err == nil; i++ {
		if h := &m.Headers[i]; h.Name != protocol.IDHeader {
			dst, err = dst.Append(h.Name, h.Value)
		}
	}
	return dst, err
}

// waitsForIDs reports whether the next run must wait for those in flight. A run with IDs has no sequence numbers, so
// the broker would accept it after refusing its predecessor, and the reverse. To keep the order it is in flight alone.
// The caller holds mu; the pipeline must not be empty.
func (l *pipeline) waitsForIDs() bool {
	if l.inFlight.Len() == 0 {
		return false
	}
	return l.nextBatch().attr.ids || l.inFlight.All()[0].IDs
}

// resolveIDs resolves the batches of a stored run with IDs. Each of its messages may be new, a duplicate or a conflict,
// so the ACK's parts may begin and end at any record. The batches are split to match those parts. The caller holds mu.
func (l *pipeline) resolveIDs(r *produceRun) {
	parts := r.Parts
	for _, b := range r.batches {
		// ids iterates over the batch's records. It is created only when a conflict needs a message's ID.
		var ids *protocol.RecordIter
		// Each iteration resolves the next n records, which belong to both this batch and the current part.
		for from, total := 0, b.records; from < total; {
			part := &parts[0]
			n := min(part.Records, total-from)
			var err error
			if part.Conflict {
				if ids == nil {
					ids = new(protocol.Records(b.sealed))
				}
				n, err = 1, l.conflict(ids, from, part) // each conflict gets its own error, which names the ID
			}
			from += n
			l.resolve(l.cut(b, n, from == total), *part, err)
			// Advance the part's base to the ticket or offset of its next record.
			switch {
			case part.Ticket && from == total: // a delayed batch has one ticket, so the next batch has the next ticket
				part.Base++
			case !part.Ticket && part.Base != NoOffset: // otherwise each record has its own offset
				part.Base += uint64(n)
			}
			if part.Records -= n; part.Records == 0 {
				parts = parts[1:]
			}
		}
	}
}

// conflict builds the IDConflictError for a message whose ID already belongs to another message, which is stored at the
// position at. The ID is read from record i of the sent frame. ids iterates over that frame, and must not have passed
// record i.
func (l *pipeline) conflict(ids *protocol.RecordIter, i int, at *wire.Part) error {
	for ids.Next() && ids.Record.Offset < uint64(i) {
	}
	id, _ := ids.Record.Headers.Get(protocol.IDHeader)
	first := Ack{Topic: l.topic.name, Partition: at.In(l.partition), Level: at.Level, Offset: at.Base, Cancelled: at.Cancelled}
	if at.Ticket {
		first.Offset, first.Ticket = 0, at.Base
	}
	return l.p.set.Errors.Conflict(string(id), first)
}

// cut splits the first n records off b, so that they can get another outcome than the rest, as messages with IDs may.
// The result has their callbacks but no frame, and Flush waits for it separately. If last is set, they are all that
// remain, and cut returns b itself, which keeps all reserved bytes. The caller holds mu.
func (l *pipeline) cut(b *batch, n int, last bool) *batch {
	if last {
		return b
	}
	entries := min(n, len(b.entries))
	head := &batch{entries: slices.Clone(b.entries[:entries]), hasCallback: b.hasCallback, records: n, flushEpoch: b.flushEpoch, abandoned: b.abandoned, aborted: b.aborted}
	clear(b.entries[:entries])
	b.entries, b.records = b.entries[entries:], b.records-n
	if !b.abandoned {
		l.p.addPending(b.flushEpoch)
	}
	return head
}
