package schema

import (
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
)

// validationMemory lets validations use half of the server's budget. It does not wait for that budget itself, which
// the runs that wait to be validated may have used up; the server reads less instead.
type validationMemory struct {
	budget clusterapi.Budget

	mu    sync.Mutex
	freed sync.Cond
	used  int64
	by    map[*Schema]int64
}

// Memory is the memory of all validations of a node. The zero value counts nothing.
type Memory struct {
	counted atomic.Pointer[validationMemory]
}

// Limit is the size of the budget that was set.
func (shared *Memory) Limit() int64 { return shared.counted.Load().budget.Limit() }

// SetBudget makes the validation of large values count against a budget.
func (shared *Memory) SetBudget(b clusterapi.Budget) {
	m := &validationMemory{budget: b, by: map[*Schema]int64{}}
	m.freed.L = &m.mu
	shared.counted.Store(m)
}

// take waits until the validation of a large value may use bytes of memory, and returns the amount to pass to give. All
// validations together may use half of the server's budget. A topic that already has some memory may only fill the
// first half of that, which leaves the second for other topics. No value is charged more than such a half, so that each
// fits eventually.
func (m *validationMemory) take(s *Schema, bytes int64) int64 {
	half := m.budget.Limit() / 4
	bytes = min(bytes, half)
	s.memoryTurn.Lock() // so that the topic's smaller values cannot starve a larger one
	defer s.memoryTurn.Unlock()
	m.mu.Lock()
	defer m.mu.Unlock()
	for m.used+bytes > 2*half || m.by[s] > 0 && m.used+bytes > half {
		m.freed.Wait()
	}
	m.used += bytes
	m.by[s] += bytes
	m.budget.Charge(bytes)
	return bytes
}

// give returns the memory that a validation has used, and wakes those that wait for some.
func (m *validationMemory) give(s *Schema, bytes int64) {
	m.budget.Charge(-bytes)
	m.budget.Wake()
	m.mu.Lock()
	defer m.mu.Unlock()
	m.used -= bytes
	m.by[s] -= bytes
	if m.by[s] == 0 {
		delete(m.by, s)
	}
	m.freed.Broadcast()
}
