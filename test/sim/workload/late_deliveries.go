package workload

import (
	"context"
	"math/rand/v2"
	"time"
)

// holdAnswer returns at the end of a delay of answers.
func (c *DelayingConn) holdAnswer() {
	c.mu.Lock()
	left := time.Until(c.answersHeldUntil)
	c.mu.Unlock()
	if left > 0 {
		time.Sleep(left)
	}
}

// delayAnswers holds back what the process receives on its present connections.
func (p *Process) delayAnswers(d time.Duration) {
	p.env.Disturb()
	p.env.Note(p.Name, "receives nothing for %v", d)
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, c := range p.conns {
		c.mu.Lock()
		c.answersHeldUntil = time.Now().Add(d)
		c.mu.Unlock()
	}
}

// delayDeliveries lets jobs reach a worker late, often after their leases have ended.
func (w *jobs) delayDeliveries(ctx context.Context, q *jobQueue, rng *rand.Rand) {
	w.mu.Lock()
	p := OneOf(rng, q.workers...)
	w.mu.Unlock()
	if p == nil {
		return
	}
	length := Between(rng, time.Second, 4*time.Second)
	p.delayAnswers(length)
	Sleep(ctx, length)
}
