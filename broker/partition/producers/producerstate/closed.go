package producerstate

import "github.com/millrace-mq/millrace/protocol"

// closedKey is the key of a PRODUCER record that removes its producer, instead of beginning an epoch.
const closedKey = "closed"

// AppendClosed appends the record that removes a closed producer from t, unless t must keep it or does not have it.
func AppendClosed(dst []byte, t *Table, id uint64) (_ []byte, ok bool) {
	if p := t.find(id); !p.removable() || t.keeps(p) {
		return dst, false
	}
	r := protocol.ProducerRecord{ProducerID: id}
	return protocol.AppendControl(dst, protocol.ControlProducer, []byte(closedKey), r.AppendTo(nil)), true
}

// removable reports whether p exists and may be forgotten when its client closes. A producer with a claim or a later
// epoch may not, because it must keep refusing the batches of earlier epochs.
func (p *producer) removable() bool { return p != nil && p.claim == 0 && p.state.epoch == 0 }

// removeClosed forgets a producer whose client has closed it, when the record from AppendClosed is applied. It reports
// whether the producer was there and could be removed. The time of its last batch is kept in closedAt, because the
// aging of the others is measured from the newest record.
func (t *Table) removeClosed(id uint64) (changed bool) {
	p := t.find(id)
	if !p.removable() {
		return false
	}
	t.closedAt = max(t.closedAt, p.at)
	t.forget(p)
	return true
}
