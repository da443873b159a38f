package queue

import "github.com/millrace-mq/millrace/protocol"

// Holder returns the display name of a consumer. ok is false if the consumer holds no lease.
func (q *Queue) Holder(consumer uint64) (name string, ok bool) {
	if k := q.consumers[consumer]; k != nil {
		return k.holder, true
	}
	return "", false
}

// EachLease calls f for each lease, in no order. first is its lowest offset, and since is when it was granted, in ns
// since 1970.
func (q *Queue) EachLease(f func(holder string, first uint64, messages int, since int64)) {
	for _, h := range q.leases {
		f(h.consumer.holder, h.base, int(h.left), h.since)
	}
}

// LastHolder returns the display name of the consumer of a retrying message's last failed attempt, if that is tracked.
func (q *Queue) LastHolder(offset uint64) string { return q.history[offset].holder }

// ByLane counts the messages that could be leased, and those that are.
func (q *Queue) ByLane() (ready, leased [protocol.Lanes]uint64) {
	for l := range protocol.Lanes {
		ready[l] = q.available(l)
	}
	for _, h := range q.leases {
		leased[h.lane] += uint64(h.left)
	}
	return ready, leased
}
