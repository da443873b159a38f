package native

import (
	"sync"

	"github.com/millrace-mq/millrace/internal/memlimit"
)

// Pooled buffers are multiples of poolStep bytes. The steps are small, because callers budget only a delivery's size.
const (
	poolStep  = 16 << 10
	poolSteps = 128
)

// pools holds the memory of freed deliveries, by its number of steps.
var pools [poolSteps + 1]sync.Pool

// poolsSize reports whether a delivery of size bytes is worth a pooled buffer, and fits one.
func poolsSize(size int) bool { return 2*poolStep <= size && size <= poolSteps*poolStep }

// takePooled returns a buffer of at least size bytes, with arbitrary content.
func takePooled(size int) *[]byte {
	steps := (size + poolStep - 1) / poolStep
	if b, ok := pools[steps].Get().(*[]byte); ok {
		return b
	}
	return new(memlimit.Allocate(steps * poolStep))
}

func givePooled(b *[]byte) { pools[len(*b)/poolStep].Put(b) }
