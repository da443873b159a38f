package producer

import (
	"errors"
	"slices"
	"sync"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
)

// This file polls a producer's topics for changes, and releases unused handles and topics.

const (
	pollsAtOnce = 32 // unanswered polls of one producer

	// handleIdle is how long a pipeline keeps an unused handle, in ns. OPEN does not identify the topic, so this is what
	// releases the handles of a topic that was deleted and created again between two polls.
	handleIdle = int64(2 * wire.PollInterval)
)

// refresher is the state of a producer's polling.
type refresher struct {
	due int64 // the next round, by the producer's clock; owned by runTimers

	mu      sync.Mutex
	waiting []*topic // guarded by mu: not polled yet in this round
	polling int      // guarded by mu: unanswered polls
}

// refresh starts a round of polls, which pick up new partitions and settings of the producer's topics, if one is due.
// It also releases unused handles, and forgets topics that the broker does not have. It returns when the next round is
// due, or 0 if there is no topic.
func (p *Producer) refresh(now int64, topics []*topic) (next int64) {
	r := &p.refresher
	if len(topics) == 0 {
		return 0
	}
	if now < r.due {
		return r.due
	}
	r.due = now + int64(wire.PollInterval)
	var existing []*topic
	for _, t := range topics {
		if t.known.Load() == 0 {
			t.retire()
			continue
		}
		existing = append(existing, t)
		for _, l := range t.allPipelines() {
			l.expireHandle(now)
		}
	}
	r.mu.Lock()
	// Start a new round only if the previous one has finished, so that no topic starves.
	if len(r.waiting) == 0 {
		r.waiting = existing
	}
	r.mu.Unlock()
	p.pollMore()
	return r.due
}

// pollMore asks the broker for the current partitions and settings of the next topics in this round of polls. At most
// pollsAtOnce requests are outstanding, so that a producer with many topics does not flood the connection. Each answer
// calls pollMore again.
func (p *Producer) pollMore() {
	r := &p.refresher
	for !p.IsClosing() {
		r.mu.Lock()
		if len(r.waiting) == 0 || r.polling == pollsAtOnce {
			r.mu.Unlock()
			return
		}
		t := r.waiting[0]
		r.waiting[0], r.waiting = nil, r.waiting[1:]
		r.polling++
		r.mu.Unlock()
		c := t.conn()
		if c == nil {
			r.polled()
			continue
		}
		c.Poll(t.name, func(reply protocol.OpenReply, rules wire.TopicRules, err error) {
			if err == nil {
				t.setRules(rules, reply.MaxMessage)
			}
			t.onPoll(&reply, err)
			r.polled()
			// Do not continue after a retriable error. A request that cannot be sent fails synchronously, so pollMore
			// would recurse.
			if err == nil || !wire.Retriable(err) {
				p.pollMore()
			}
		})
	}
}

func (r *refresher) polled() {
	r.mu.Lock()
	r.polling--
	r.mu.Unlock()
}

// conn returns a connection on which to poll the topic: that of its first pipeline, or nil if there is none.
func (t *topic) conn() *wire.Conn {
	pipelines := t.allPipelines()
	if len(pipelines) == 0 {
		return nil
	}
	t.p.mu.Lock()
	defer t.p.mu.Unlock()
	return pipelines[0].conn
}

// onPoll handles the response to a poll. A deleted or forbidden topic is treated as never seen: polling stops, and the
// next message opens it again.
func (t *topic) onPoll(reply *protocol.OpenReply, err error) {
	switch {
	case err == nil:
		t.setMetadata(reply)
	case errors.Is(err, protocol.UnknownTopic), errors.Is(err, protocol.Denied):
		t.mu.Lock()
		t.partitions.Store(0)
		t.known.Store(0)
		t.maxMessage.Store(0)
		t.mu.Unlock()
		for _, l := range t.allPipelines() {
			l.p.mu.Lock()
			l.dropHandle()
			l.unlockAndAct()
		}
	}
}

// expireHandle releases a handle that was unused for handleIdle. With level none it always releases the handle: such
// runs get no ACK, so only a new OPEN reveals a recreated topic or a higher minimum durability.
func (l *pipeline) expireHandle(now int64) {
	l.p.mu.Lock()
	if unused := l.idle() && now-l.lastUsed >= handleIdle; unused || l.p.cfg.Level == protocol.LevelNone {
		l.dropHandle()
	}
	l.unlockAndAct()
}

// dropHandle releases the handle. The next message opens another once nothing is in flight. The caller holds mu.
func (l *pipeline) dropHandle() {
	if l.conn != nil {
		l.conn.Release(l.handle)
	}
	l.handle = 0
}

// detach permanently removes the pipeline from its connection and the link.
func (l *pipeline) detach() {
	l.p.mu.Lock()
	l.dropHandle()
	l.setConn(nil)
	l.closed, l.aborted = true, true
	l.p.mu.Unlock()
	l.p.set.Link.Remove(l)
}

// retire removes a topic that the broker does not have from the producer, unless it has messages, requests or handles
// outstanding. A caller that still holds t gets ErrClosed, sees retired and looks the name up again.
//
// A named producer keeps its topics: it would get the same epoch again, and its new batches would count as duplicates
// if the topic was only forbidden for a while.
func (t *topic) retire() {
	p := t.p
	if p.cfg.Name != "" || p.cfg.Transactional {
		return
	}
	p.topicsMu.Lock()
	t.mu.Lock()
	pipelines := t.allPipelines()
	unused := len(t.waiting) == 0 && t.known.Load() == 0
	p.mu.Lock()
	for _, l := range pipelines {
		unused = unused && l.idle() && !l.opening && l.handle == 0
	}
	if unused {
		t.retired.Store(true)
		t.closed, t.aborted = true, true
		delete(p.topics, t.name)
		p.unflushed = slices.DeleteFunc(p.unflushed, func(l *pipeline) bool { return l.topic == t })
	}
	for _, l := range pipelines {
		l.closed = l.closed || unused
	}
	p.mu.Unlock()
	t.mu.Unlock()
	p.topicsMu.Unlock()
	if unused {
		for _, l := range pipelines {
			l.detach()
		}
	}
}
