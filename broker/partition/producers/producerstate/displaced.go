package producerstate

import "time"

// displacedIdle is how long after its last batch a displaced producer is remembered. It is Kafka's default for
// producer.id.expiration.ms.
const displacedIdle = 24 * time.Hour

// Remembered is Len plus the displaced producers whose repeated batches are still recognized.
func (t *Table) Remembered() int { return t.known + t.spared }

// displace moves p to the displaced ring, where it no longer counts toward Limit but its duplicates are still
// recognized. Its next batch moves it back.
func (t *Table) displace(p *producer) {
	t.unlink(p)
	p.linkAfter(&t.displaced)
	p.displaced = true
	t.spared++
}

// trimDisplaced forgets producers that newer ones have pushed out of the table's limit, oldest first. It stops once at
// most Spare are left and none has been idle for displacedIdle. A producer with an open transaction is kept.
func (t *Table) trimDisplaced(now uint64) {
	for old := t.displaced.prev; old != &t.displaced; {
		expired := old.at+uint64(displacedIdle) < now
		if t.spared <= t.Spare && !expired {
			return
		}
		newer := old.prev
		if !t.keeps(old) {
			t.forget(old)
			t.forgotten++
		}
		old = newer
	}
}

// idlestFirst yields all remembered producers, the one that has been idle longest first. The displaced ones, which
// newer producers have pushed out of the limit, come before the others.
func (t *Table) idlestFirst(yield func(*producer) bool) {
	for _, head := range [...]*producer{&t.displaced, &t.used} {
		for p := head.prev; p != nil && p != head; p = p.prev {
			if !yield(p) {
				return
			}
		}
	}
}
