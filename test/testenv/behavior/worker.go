package behavior

import (
	"cmp"
	"context"
	"net"
	"sync"
	"time"
)

// process is a running worker.
type process struct {
	stop func() error // as SIGTERM; waits for the worker to end

	mu     sync.Mutex
	conns  []net.Conn // guarded by mu
	killed bool       // guarded by mu
	cutOff bool       // guarded by mu
}

// work starts a worker, by default on the queue q with one slot and jobs that take a few milliseconds.
func (s *scene) work(w Worker) *process {
	p := &process{}
	s.workAs(p, w)
	return p
}

func (s *scene) workAs(p *process, w Worker) {
	w.Queue, w.Slots, w.Drain = s.named(cmp.Or(w.Queue, "q")), cmp.Or(w.Slots, 1), cmp.Or(w.Drain, s.ample(time.Second))
	start := w.Start
	w.Start = func(j Job) (step Step) {
		if p.dead() {
			return Step{}
		}
		s.mu.Lock()
		s.runs = append(s.runs, startedJob{j, time.Now()})
		s.mu.Unlock()
		if start != nil {
			step = start(j)
		}
		step.Takes = cmp.Or(step.Takes, 5*time.Millisecond) // many round trips, so that nothing is prefetched
		return step
	}
	e := Endpoint{Addrs: s.at.Addrs, Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := s.at.Dial(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		return p.adopt(conn)
	}}
	p.stop = s.background(func(ctx context.Context) error {
		err := s.in.Driver.Work(ctx, e, w)
		if !p.dead() {
			return err
		}
		return nil
	})
}

func (p *process) adopt(conn net.Conn) (net.Conn, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.killed || p.cutOff {
		return nil, cmp.Or(conn.Close(), net.ErrClosed)
	}
	p.conns = append(p.conns, conn)
	return conn, nil
}

// kill does what the broker sees of SIGKILL: the worker's connections close, and it is not heard from again.
func (p *process) kill() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.killed = true
	p.disconnect()
}

// cut closes the worker's connections and refuses new ones, or with false, accepts them again.
func (p *process) cut(off bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.cutOff = off
	if off {
		p.disconnect()
	}
}

// disconnect closes the worker's connections. mu is held.
func (p *process) disconnect() {
	for _, conn := range p.conns {
		_ = conn.Close() // the worker may have closed it
	}
}

func (p *process) dead() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.killed
}

// steps are what jobs do, by VALUE#ATTEMPT or else by VALUE. Other jobs are acked.
type steps map[string]Step

func (m steps) start(j Job) Step {
	if step, ok := m[startedJob{Job: j}.String()]; ok {
		return step
	}
	return m[j.Value]
}

// always makes every job do the same.
func always(step Step) func(Job) Step { return func(Job) Step { return step } }

// endless is a job that runs until it is cut short.
var endless = Step{Takes: time.Hour, Result: Fail}
