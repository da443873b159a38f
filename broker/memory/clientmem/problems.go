package clientmem

import (
	"fmt"
	"sync/atomic"
	"time"
)

// RefusalReported is how long a refusal counts as a problem.
const RefusalReported = 30 * time.Second

// OperatorConnections is how many connections of operators each listener admits although the budget is full.
const OperatorConnections = 32

// refusals counts the refusals of one kind.
type refusals struct {
	count atomic.Uint64
	last  atomic.Pointer[time.Time]
}

func (r *refusals) note() {
	r.count.Add(1)
	r.last.Store(new(time.Now()))
}

func (r *refusals) recent() bool {
	last := r.last.Load()
	return last != nil && time.Since(*last) < RefusalReported
}

// BufferRefusals returns the number of calls of Account.Refuse.
func (b *Budget) BufferRefusals() uint64 { return b.bufferRefusals.count.Load() }

// Problems says which work is being refused, and what holds the memory.
func (b *Budget) Problems() (list []string) {
	if b.refusals.recent() || b.Room(NewClient) == 0 {
		list = append(list, fmt.Sprintf("new clients are refused for lack of memory (%s): %s; %s", Setting, b.usage(), Advice))
	}
	if b.bufferRefusals.recent() {
		list = append(list, fmt.Sprintf("messages are refused for lack of memory (%s): %s; %s", BufferSetting, b.usage(), BufferAdvice))
	}
	return list
}

func (b *Budget) usage() string {
	return fmt.Sprintf("of %d MiB, state takes %d, clients %d, and requests and responses %d",
		b.memoryLimit.Load()>>20, b.other()>>20, b.Used()>>20, b.InFlight()>>20)
}
