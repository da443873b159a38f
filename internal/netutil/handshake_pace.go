package netutil

import (
	"runtime"
	"runtime/metrics"
	"time"
)

const (
	// tick separates the rounds of turns. It is about the CPU time of one TLS handshake.
	tick = time.Millisecond
	// busyTicks separate them while the process is busy, so that an operator can still log in.
	busyTicks = 10
	// backlogPauses of that length are added while there is a Backlog.
	backlogPauses = 20
	// shortQueue is the number of waiting connections up to which the oldest goes first.
	shortQueue = 32
	// maxScan bounds the search for a connection from another source.
	maxScan = 1024
)

// pace is the goroutine that lets waiting connections start their handshakes, a few in each round, until none waits.
// Between rounds it pauses for a tick, and longer while the process is busy or has a Backlog.
func (q *HandshakeQueue) pace() {
	busy := q.Busy
	if busy == nil {
		busy = schedulerBusy
	}
	for q.round(max(1, runtime.GOMAXPROCS(0)/2)) {
		// The pause ends by the clock, because a process that is short of CPU wakes late from every sleep.
		end := time.Now().Add(busyTicks * tick)
		time.Sleep(tick)
		for time.Now().Before(end) && busy() {
			time.Sleep(tick)
		}
		for pauses := 0; pauses < backlogPauses && q.Backlog != nil && q.Backlog(); pauses++ {
			time.Sleep(busyTicks * tick)
		}
	}
}

// round lets up to turns waiting connections start. A connection whose peer has hung up is dismissed and uses no turn.
// round returns false, and ends the pacing, if none was waiting.
func (q *HandshakeQueue) round(turns int) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.pacing = q.waiting.Len() > 0
	q.refuseOverdue()
	for turns > 0 && q.waiting.Len() > 0 {
		t := q.next()
		if t.needsPeer && hungUp(t.conn) {
			t.wake(ErrHandshakeAbandoned)
			continue
		}
		turns--
		// next uses lastSource to alternate between hosts.
		q.lastSource = t.source
		t.moveTo(&q.started, turnGrace)
		t.wake(nil)
	}
	return q.pacing
}

// refuseOverdue ends the waits that have exceeded MaxWait. mu is held.
func (q *HandshakeQueue) refuseOverdue() {
	for q.MaxWait > 0 && q.waiting.Len() > 0 {
		oldest := ticketAt(q.waiting.Front())
		if time.Since(oldest.asked) < q.MaxWait {
			return
		}
		q.refused++
		oldest.wake(ErrOverloaded)
	}
}

// next chooses a waiting connection. mu is held.
//
// A long queue serves the newest first, because the oldest is the most likely to reach its client's deadline halfway
// through the login. Sources alternate, so that one host cannot take every turn by connecting again and again.
func (q *HandshakeQueue) next() *HandshakeTicket {
	if q.waiting.Len() <= shortQueue {
		return ticketAt(q.waiting.Front())
	}
	e := q.waiting.Back()
	for range min(q.waiting.Len(), maxScan) {
		if t := ticketAt(e); t.source != q.lastSource {
			return t
		}
		e = e.Prev()
	}
	return ticketAt(q.waiting.Back())
}

// schedulerBusy reports whether the process has no CPU to spare for handshakes: goroutines are waiting for a processor,
// or others than the caller use three quarters of the processors.
func schedulerBusy() bool {
	samples := []metrics.Sample{{Name: "/sched/goroutines/runnable:goroutines"}, {Name: "/sched/goroutines/running:goroutines"}}
	metrics.Read(samples)
	runnable := samples[0].Value.Uint64()
	others := int(samples[1].Value.Uint64()) - 1
	return runnable > 0 || others >= max(1, runtime.GOMAXPROCS(0)*3/4)
}
