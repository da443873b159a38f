package queue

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
