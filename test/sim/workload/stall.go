package workload

import "time"

// stalledBuffer is the receive buffer of a process that stalls, in bytes. It is less than most runs of messages, so the
// broker has to wait in the middle of one.
const stalledBuffer = 4 << 10

// mayStall adds the process to those that StallReaders affects, in most seeds.
func (p *Process) mayStall() {
	if !p.env.On(p.Name+".stalls", 70) {
		return
	}
	p.env.readersMu.Lock()
	defer p.env.readersMu.Unlock()
	p.env.readers = append(p.env.readers, p)
}

// StallReaders lets some consumers read nothing from their connections for d. A broker then keeps the segment from which
// it is sending to them.
func (e *Env) StallReaders(d time.Duration) {
	e.readersMu.Lock()
	defer e.readersMu.Unlock()
	for _, p := range e.readers {
		p.stall(d)
	}
}

func (p *Process) stall(d time.Duration) {
	p.env.Disturb()
	p.env.Note(p.Name, "stalls for %v", d)
	p.env.Reach("stalled reader")
	p.mu.Lock()
	defer p.mu.Unlock()
	p.stalledUntil = time.Now().Add(d)
	for _, c := range p.conns {
		if socket, ok := c.Conn.(interface{ SetReadBuffer(int) error }); ok {
			_ = socket.SetReadBuffer(stalledBuffer) // the client may have closed it
		}
	}
}

func (p *Process) awaitEndOfStall() {
	p.mu.Lock()
	left := time.Until(p.stalledUntil)
	p.mu.Unlock()
	if left > 0 {
		Sleep(p.Alive, left)
	}
}
