package client

import (
	"context"
	"slices"
	"sync"
)

// AfterSend lets a SendInterceptor or BatchInterceptor see the outcome of its publish. done is called exactly once,
// with what the sender gets, also if the publish is then refused unsent. It must not wait for the producer.
//
// AfterSend returns false, and does nothing, unless ctx is that of a running interceptor.
func AfterSend(ctx context.Context, done func(Ack, error)) bool {
	in, ok := ctx.Value(interceptionKey{}).(*interception)
	if !ok || done == nil {
		return false
	}
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.ended {
		return false
	}
	in.observers = append(in.observers, done)
	return true
}

type interceptionKey struct{}

// interception is the context of the interceptors of one publish. It collects what they pass to AfterSend.
type interception struct {
	context.Context

	mu        sync.Mutex // an interceptor may hand its context to a goroutine that outlives it
	observers observers
	ended     bool
}

// Value implements context.Context.
func (in *interception) Value(key any) any {
	if key == (interceptionKey{}) {
		return in
	}
	return in.Context.Value(key)
}

// end refuses further observers, and returns those that there are.
func (in *interception) end() observers {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.ended = true
	return in.observers
}

// observers are the functions that wait for the outcome of one publish.
type observers []func(Ack, error)

// report calls the observers last to first, so that the first interceptor is the outermost.
func (o observers) report(ack Ack, err error) {
	for _, done := range slices.Backward(o) {
		done(ack, err)
	}
}

// before returns the recipient of an asynchronous publish: the observers, and then the sender's callback, if any.
func (o observers) before(done func(Ack, error)) entry {
	switch {
	case len(o) == 0:
		return entry{fn: done}
	case done == nil:
		return entry{fn: o.report, onlyObserved: true}
	}
	return entry{fn: func(ack Ack, err error) {
		o.report(ack, err)
		done(ack, err)
	}}
}

// interceptSend replaces m by the result of the interceptors. The caller owes the observers an outcome, also after
// an error.
func (p *Producer) interceptSend(ctx context.Context, m *Message) (_ observers, err error) {
	if len(p.sendInterceptors) == 0 {
		return nil, nil
	}
	in := &interception{Context: ctx}
	for _, intercept := range p.sendInterceptors {
		m.Headers = slices.Clip(m.Headers) // an append must not write into the caller's slice
		if *m, err = intercept(in, *m); err != nil {
			break
		}
	}
	return in.end(), err
}

// interceptBatch is interceptSend for a Batch.
func (p *Producer) interceptBatch(ctx context.Context, topic string, b *Batch) (_ observers, err error) {
	if len(p.c.intercept.batches) == 0 {
		return nil, nil
	}
	in := &interception{Context: ctx}
	for _, intercept := range p.c.intercept.batches {
		if err = intercept(in, topic, b); err != nil {
			break
		}
	}
	return in.end(), err
}

// report gives the outcome of the transaction to the observers of each of its messages, and returns err.
func (t *transaction) report(err error) error {
	for i, waiting := range t.observers {
		waiting.report(Ack{Topic: t.messages[i].Topic, Offset: NoOffset}, err)
	}
	return err
}
