package producer

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
)

// Close sends the buffered messages until ctx ends, and stops the producer; see client.Producer.Close.
func (p *Producer) Close(ctx context.Context) error { return p.close(ctx, ctx) }

// closeWithClient closes a producer that the application has left open. draining counts the client's producers that are
// still sending what they had accepted, including this one.
func (p *Producer) closeWithClient(draining *sync.WaitGroup) error {
	limit := p.cfg.Timeout
	if p.cfg.Transactional { // its open transaction will never commit
		limit = 0
	}
	first, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	p.mu.Lock()
	p.clientClosing = true
	p.mu.Unlock()
	// Handlers may still be running. If any producer refused their messages throughout a long wait, their jobs would use
	// up attempts.
	_ = p.Drain(first) // close reports what is left
	draining.Done()
	draining.Wait()
	// The messages that were accepted meanwhile get a whole timeout too.
	second, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	return p.close(second, context.Background())
}

// close implements Close. ctx limits the wait for the outcomes of buffered messages, and announcing limits the wait in
// announceClose.
func (p *Producer) close(ctx, announcing context.Context) error {
	p.mu.Lock()
	if p.closed { // a later call waits for the first, and returns its result
		p.mu.Unlock()
		<-p.closeDone
		return p.closeErr
	}
	p.closed = true
	p.mu.Unlock()
	p.topicsMu.Lock() // so that no topic is added after the list below is taken
	close(p.closing)
	p.topicsMu.Unlock()
	// Stop accepting messages, and wait for the outcomes of those that are buffered.
	topics := p.allTopics()
	for _, t := range topics {
		t.stopAccepting()
	}
	if err := p.Drain(ctx); err != nil { // time is up: fail what has no outcome yet
		reason := wire.ErrClosed
		if cause := context.Cause(ctx); cause != nil {
			reason = fmt.Errorf("%w: %w", wire.ErrClosed, cause)
		}
		p.abort(topics, reason)
	}
	// Stop the goroutines, tell the brokers, and detach from the connections.
	p.stopCallbacks()
	p.alarm.Stop()
	p.wg.Wait()
	announceClose(announcing, topics)
	for _, t := range topics {
		t.abort()
		for _, l := range t.allPipelines() {
			l.detach()
		}
	}
	p.set.unregister(p)
	p.mu.Lock()
	p.failedAtClose.merge(&p.unreported)
	p.closeErr = p.withLoss(p.failedAtClose.orNil())
	p.mu.Unlock()
	close(p.closeDone)
	return p.closeErr
}

// abort fails all unresolved messages with reason, and waits for their callbacks.
func (p *Producer) abort(topics []*topic, reason error) {
	for _, t := range topics {
		t.abort()
		for _, l := range t.allPipelines() {
			l.abort(reason)
		}
		t.reject(func(w *waitingMessage) error {
			return p.set.Errors.Delivery(Failure{Topic: t.name, Partition: w.partition(), Reason: reason, Last: p.set.Link.LastError()})
		})
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for p.pending != [2]int{} { // running callbacks, and messages that are being routed
		p.mu.Unlock()
		<-p.idle
		p.mu.Lock()
	}
	concurrent.Wake(p.idle) // a Flush may be waiting for the same signal
}

// IsClosing reports whether Close has begun.
func (p *Producer) IsClosing() bool {
	select {
	case <-p.closing:
		return true
	default:
		return false
	}
}

// Discard closes a transactional producer's sender, and fails the messages that it still has with cause.
func (p *Producer) Discard(cause error) {
	now, cancel := context.WithCancelCause(context.Background())
	cancel(cause)
	_ = p.Close(now) // it counts those messages, whose transaction is aborted
}

// closeNoticeWait bounds the wait until PRODUCER_CLOSE is written. A process often exits right after Close.
const closeNoticeWait = 250 * time.Millisecond

// announceClose tells each partition that it may forget the producer, and waits until that is written or ctx ends.
// Nothing depends on it: a partition that is not told forgets the producer later.
func announceClose(ctx context.Context, topics []*topic) {
	told := map[*wire.Conn]bool{}
	for _, t := range topics {
		for _, l := range t.allPipelines() {
			if c := l.announceClose(); c != nil {
				told[c] = true
			}
		}
	}
	if len(told) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, closeNoticeWait)
	defer cancel()
	for c := range told {
		c.AwaitWritten(ctx)
	}
}

// announceClose sends PRODUCER_CLOSE if that is safe, and returns the connection that it used.
//
// A partition that has forgotten a producer would store its first batch again. So every attempt at a batch must have
// been answered: one on a lost connection may still be on its way, even if its repeat was acknowledged.
func (l *pipeline) announceClose() *wire.Conn {
	l.p.mu.Lock()
	defer l.p.mu.Unlock()
	n := &l.num
	brokerKnowsProducer := n.initialized && n.acked != 0
	safeToForget := l.idle() && !l.unansweredAttempt && n.epoch == 0 && !l.named()
	if !brokerKnowsProducer || !safeToForget || l.handle == 0 || l.conn == nil || l.conn.Hello.Features&protocol.FeatureProducerClose == 0 {
		return nil
	}
	m := protocol.ProducerClose{ProducerID: n.id}
	l.conn.PostRequest(protocol.OpProducerClose, l.handle, m.AppendTo(nil))
	return l.conn
}
