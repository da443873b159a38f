package producerstate

import "github.com/millrace-mq/millrace/protocol"

// producer is what one partition knows about one idempotent producer.
type producer struct {
	id         uint64
	claim      uint64    // the highest claim in its PRODUCER records; 0 = none
	at         uint64    // when its last batch was appended, ns since 1970
	prev, next *producer // its neighbours in Table.used or Table.displaced; nil = in neither
	kept       [protocol.RememberedBatches]seqRange
	ranges     uint8    // how many elements of kept are in use, oldest first
	state      progress // according to the log
	ahead      progress // what state will be if the current append succeeds
	pending    bool     // ahead is valid
	displaced  bool     // its ring is Table.displaced
}

// linkAfter makes p the newest of the ring with that head.
func (p *producer) linkAfter(head *producer) {
	p.prev, p.next = head, head.next
	p.prev.next, p.next.prev = p, p
}

// progress is a producer's epoch and how far it has got in it.
type progress struct {
	epoch uint16
	next  uint32 // the sequence that is expected
}

// seqRange maps consecutive sequence numbers of a producer to where their records are stored.
type seqRange struct {
	base   uint64 // offset of the first record; if scheduled, the index of the first SCHEDULE record
	first  uint32 // sequence of the first record
	count  uint32
	ticket bool // scheduled: either one batch, or several one-record batches with consecutive tickets
	each   bool // scheduled, and each batch has one record
}

// singles reports whether each record of s has its own offset or ticket, so that the n-th is at base+n.
func (s *seqRange) singles() bool { return !s.ticket || s.each }

// begin starts an epoch, with sequence 0 and no remembered batches.
func (p *producer) begin(epoch uint16) { p.state, p.ranges = progress{epoch: epoch}, 0 }

// note remembers records that were appended to the log. If they continue the newest range in both sequence and
// position, that range grows. Otherwise they become a new range, which may push out the oldest.
func (p *producer) note(epoch uint16, s seqRange) {
	if epoch != p.state.epoch {
		p.begin(epoch)
	}
	p.state.next = s.first + s.count
	if n := int(p.ranges); n > 0 && s.singles() {
		if l := &p.kept[n-1]; l.ticket == s.ticket && l.singles() && l.first+l.count == s.first && l.base+uint64(l.count) == s.base {
			l.count += s.count
			// Drop the oldest records beyond maxRange, so that the ranges never cover all 32-bit sequence numbers.
			if over := l.count - min(l.count, maxRange); over > 0 {
				l.first, l.base, l.count = l.first+over, l.base+uint64(over), maxRange
			}
			return
		}
	}
	if int(p.ranges) == len(p.kept) {
		copy(p.kept[:], p.kept[1:])
		p.ranges--
	}
	p.kept[p.ranges] = s
	p.ranges++
}

// findRange returns the range that contains a batch, or nil if the batch is not remembered. The subtraction wraps
// around, as sequence numbers do.
func (p *producer) findRange(first, count uint32) *seqRange {
	for i := int(p.ranges) - 1; i >= 0; i-- {
		if s := &p.kept[i]; uint64(first-s.first)+uint64(count) <= uint64(s.count) {
			return s
		}
	}
	return nil
}
