package producer

import (
	"slices"

	"github.com/millrace-mq/millrace/client/internal/wire"
)

// sender builds a producer's requests for one connection. A request has a run of each pipeline that is ready. It is
// taken under one acquisition of Producer.mu and leaves in one write, and the ACKs that arrive together complete
// together.
type sender struct {
	// immutable
	p    *Producer
	conn *wire.Conn

	// guarded by Producer.mu
	ready  []*pipeline // the pipelines that were sendable, oldest first
	queued bool        // the connection will call Take
	users  int         // pipelines on conn

	// guarded by Producer.mu
	storedAt   int64 // when the last run was acknowledged as stored
	storedUpTo int64 // the latest time at which such a run was sent

	taken []*produceRun // owned by the connection's writer
}

// setConn attaches the pipeline to the connection c, or to none if c is nil. All pipelines of a producer on one
// connection share a sender, which combines their messages into one write. The sender is created for the first pipeline
// and dropped with the last. The caller holds mu.
func (l *pipeline) setConn(c *wire.Conn) {
	p := l.p
	if old := l.sender; old != nil {
		if old.users--; old.users == 0 {
			p.senders = slices.DeleteFunc(p.senders, func(s *sender) bool { return s == old })
		}
	}
	l.conn, l.sender, l.inReadyList = c, nil, false
	if c == nil {
		return
	}
	i := slices.IndexFunc(p.senders, func(s *sender) bool { return s.conn == c })
	if i < 0 {
		i = len(p.senders)
		p.senders = append(p.senders, &sender{p: p, conn: c})
	}
	l.sender = p.senders[i]
	l.sender.users++
}

// add notes that a pipeline has messages to send, so that the next request includes them. The first such pipeline also
// schedules the write, which starts when mu is released. The caller holds mu.
func (s *sender) add(l *pipeline) {
	l.inReadyList = true
	s.ready = append(s.ready, l)
	if !s.queued {
		s.queued = true
		s.conn.Enqueue(s)
		s.p.due.writes = append(s.p.due.writes, s)
	}
}

// Take implements wire.Sender: the connection's writer calls it for the runs of its next request, of about limit bytes.
// It takes one run from each ready pipeline. A pipeline that has more to send goes to the end of the ready list.
func (s *sender) Take(request []*wire.Run, limit int, draining bool) []*wire.Run {
	s.p.mu.Lock()
	visited, size, now := 0, 0, s.p.now()
	compressible := 0
	// Runs to compress are taken in several rounds, so that even one partition has work for several cores.
	for n := len(s.ready); visited < len(s.ready) && (visited < n || compressible > 0) && size < limit; visited++ {
		l := s.ready[visited]
		if l.sender != s { // the pipeline has moved to another connection
			continue
		}
		l.inReadyList = false
		if draining || !l.sendable() {
			continue
		}
		r := l.takeRun(now)
		s.taken = append(s.taken, r)
		size += r.Size
		if r.codecs != 0 {
			compressible += r.Size
		}
		if l.sendable() {
			s.add(l)
		}
	}
	s.ready = slices.Delete(s.ready, 0, visited)
	if s.queued = len(s.ready) > 0; s.queued {
		s.conn.Enqueue(s)
	}
	s.p.unlock(byWriter)
	// Outside mu: hashing a large frame takes as long as adding a hundred messages.
	wire.InParallel(s.taken, compressible, func(r **produceRun) { (*r).seal() })
	for _, r := range s.taken {
		request = append(request, &r.Run)
	}
	clear(s.taken)
	s.taken = s.taken[:0]
	return request
}

// Answered implements wire.Sender: it passes each answered run to its pipeline. The lock is taken once for all ACKs
// that arrived together.
func (s *sender) Answered(runs []*wire.Run) {
	s.p.mu.Lock()
	now := s.p.now()
	for _, r := range runs {
		r.Source.(*pipeline).answered(r, now)
	}
	s.p.unlock(byCaller)
}
