package partition

import (
	"errors"
	"strings"

	"github.com/millrace-mq/millrace/internal/broker/seam"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// notDelivered begins the reason with which clients nack the messages of a frame that arrived damaged.
const notDelivered = "not delivered: "

// otherCopies is seam.Copies.OtherCopies; a standalone partition has none.
func (p *Partition) otherCopies() (all, sound int) {
	if w, ok := p.writer.(seam.Copies); ok {
		return w.OtherCopies()
	}
	return 0, 0
}

// recoverable reports whether err is damage to a frame that another replica may hold intact. A damaged replica counts,
// because its damage may be in other frames.
func (p *Partition) recoverable(err error) bool {
	if _, corrupt := errors.AsType[*storage.CorruptError](err); !corrupt {
		return false
	}
	all, _ := p.otherCopies()
	return all > 0
}

// handOverFor starts a handover if err is recoverable, and reports that. The caller must then leave its work pending.
func (p *Partition) handOverFor(err error) bool {
	if !p.recoverable(err) {
		return false
	}
	p.writer.(seam.Copies).ReadFailed(err)
	return true
}

// replayState replays the log after index. It fails at damage if a sound replica can lead instead, because the next
// checkpoint would take the skipped records from every replica. Otherwise it uses lenient, so that one of them leads.
func (p *Partition) replayState(log *storage.Log, index uint64, lenient func(uint64, func(protocol.Frame) error) error, f func(protocol.Frame) error) error {
	if _, sound := p.otherCopies(); sound > 0 {
		return log.ReplayIntact(index, f)
	}
	return lenient(index, f)
}

// releaseDamaged turns the nacks of recoverable damage into releases, which use no attempt. Frames leave by sendfile,
// so a consumer can be the first to see damage. Reading the frame records it, and the next delivery hands over.
func (p *Partition) releaseDamaged(items []protocol.SettleItem) {
	if p.term == nil {
		return
	}
	for i := range items {
		it := &items[i]
		if it.Verb == protocol.SettleNack && strings.HasPrefix(it.Reason, notDelivered) && p.recoverable(p.verify(it.Base)) {
			*it = protocol.SettleItem{Verb: protocol.SettleRelease, Lease: it.Lease, Base: it.Base, Records: it.Records}
		}
	}
}

// verifyRetries reads the messages of grants that are retries or only attempts, so that their delivery meets any damage.
// A detached consumer does not nack a damaged frame, and would use up the attempts. state.mu is held.
func (q *queueState) verifyRetries(log *storage.Log, grants []protocol.Grant) {
	if all, _ := q.part.otherCopies(); all == 0 {
		return
	}
	for _, g := range grants {
		if g.Attempt == 1 && q.spec.Settings.Get(protocol.SettingMaxAttempts) != 1 {
			continue
		}
		for at := g.Base; at < g.End(); {
			f, err := q.part.state.reader(log).Excerpt(at)
			if err != nil { // delivery reports it
				break
			}
			_, end := f.Span()
			at = max(end, at+1)
		}
	}
}
