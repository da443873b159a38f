package clientmem

// The buffers of TLS only save time, so they must not take memory that clients need.
const (
	bufferDivisor  = 16 // they take at most this fraction of the limit
	maxBufferBytes = 64 << 20
)

// Reserve implements tlsio.Budget: it reports whether TLS may take a buffer of that size, and counts it if so. Such
// buffers only save time, so they are refused beyond a small share of the limit, or once clients use half of the
// budget.
func (b *Budget) Reserve(bytes int) bool {
	limit := b.Limit()
	withinShare := b.buffers.Add(int64(bytes)) <= min(limit/bufferDivisor, maxBufferBytes)
	if withinShare && b.Used() <= limit/2 {
		return true
	}
	b.Release(bytes)
	return false
}

// Release implements tlsio.Budget.
func (b *Budget) Release(bytes int) { b.buffers.Add(-int64(bytes)) }
