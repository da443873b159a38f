package backup

import (
	"time"
)

// batchTime is how long a batch of requests may take before the next one is smaller. It is far below the default --timeout.
const batchTime = 2 * time.Second

// batchSize adapts the number of chunks in flight to the link, so that none times out behind the others.
type batchSize struct{ chunks, most int }

// took records how long a batch of n chunks took.
func (b *batchSize) took(n int, d time.Duration) {
	switch {
	case d > batchTime:
		b.chunks = max(1, n/2)
	case d < batchTime/2:
		b.chunks = min(b.most, max(b.chunks, 2*n))
	}
}
