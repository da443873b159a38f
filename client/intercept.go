package client

import (
	"context"
	"slices"
	"sync"

	"github.com/millrace-mq/millrace/client/internal/producer"
	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
)

// SendInterceptor sees a message before a producer takes it, and returns the message to send. An error refuses
// the message, and the call that sent it returns that error. It runs on the sender's goroutine.
type SendInterceptor func(ctx context.Context, m Message) (Message, error)

// BatchInterceptor is a SendInterceptor for a Batch, whose messages are already encoded.
type BatchInterceptor func(ctx context.Context, topic string, b *Batch) error

// HandlerInterceptor wraps the handler of Queue.Work.
type HandlerInterceptor func(next Handler) Handler

// GroupInterceptor wraps the handler of Group.Work. GroupCallOf gives it the group's name.
type GroupInterceptor func(next GroupHandler) GroupHandler

// InterceptSends runs interceptors, in order, for every Message that the client's producers get. They see the
// context of Send, AsyncContext or AckAndSend; Async has none. [AfterSend] gives them the outcome. Redriven dead
// letters and the message of RunCron are not intercepted.
func InterceptSends(interceptors ...SendInterceptor) Option {
	return func(c *config) error {
		c.intercept.sends = append(c.intercept.sends, interceptors...)
		if slices.ContainsFunc(interceptors, func(i SendInterceptor) bool { return i == nil }) {
			return &protocol.Error{Code: protocol.BadRequest, Detail: "InterceptSends: an interceptor is nil"}
		}
		return nil
	}
}

// InterceptBatches runs interceptors, in order, for every call of SendBatch and AsyncBatch.
func InterceptBatches(interceptors ...BatchInterceptor) Option {
	return func(c *config) error {
		c.intercept.batches = append(c.intercept.batches, interceptors...)
		if slices.ContainsFunc(interceptors, func(i BatchInterceptor) bool { return i == nil }) {
			return &protocol.Error{Code: protocol.BadRequest, Detail: "InterceptBatches: an interceptor is nil"}
		}
		return nil
	}
}

// InterceptHandlers wraps the handler of every Queue.Work of the client. The first interceptor is the outermost.
func InterceptHandlers(interceptors ...HandlerInterceptor) Option {
	return func(c *config) error {
		c.intercept.handlers = append(c.intercept.handlers, interceptors...)
		if slices.ContainsFunc(interceptors, func(i HandlerInterceptor) bool { return i == nil }) {
			return &protocol.Error{Code: protocol.BadRequest, Detail: "InterceptHandlers: an interceptor is nil"}
		}
		return nil
	}
}

// InterceptGroups wraps the handler of every Group.Work of the client. The first interceptor is the outermost.
func InterceptGroups(interceptors ...GroupInterceptor) Option {
	return func(c *config) error {
		c.intercept.groups = append(c.intercept.groups, interceptors...)
		if slices.ContainsFunc(interceptors, func(i GroupInterceptor) bool { return i == nil }) {
			return &protocol.Error{Code: protocol.BadRequest, Detail: "InterceptGroups: an interceptor is nil"}
		}
		return nil
	}
}

// interceptors are those of one client.
type interceptors struct {
	sends    []SendInterceptor
	batches  []BatchInterceptor
	handlers []HandlerInterceptor
	groups   []GroupInterceptor
	addr     *string // see ServerAddr
}

// wrap wraps a handler in the client's interceptors, last to first, so that the first is the outermost.
func (i *interceptors) wrap(h Handler) Handler {
	for _, intercept := range slices.Backward(i.handlers) {
		h = intercept(h)
	}
	return h
}

// AfterSend lets a SendInterceptor or BatchInterceptor see the outcome of its publish. done is called exactly once,
// with what the sender gets, also if the publish is then refused unsent. It must not wait for the producer. In a
// Transaction, the outcome says only whether the message was stored; Commit tells whether it becomes readable.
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
	in.observers = in.slot.Append(in.observers, done)
	return true
}

// ServerAddr returns the address that the client was opened with, or the first of a list, if ctx is that of an
// interceptor. Otherwise it returns "".
func ServerAddr(ctx context.Context) string {
	if addr, ok := ctx.Value(serverAddrKey{}).(*string); ok {
		return *addr
	}
	return ""
}

// serverAddrKey is the key of a context's value, which is a *string so that a lookup allocates nothing.
type serverAddrKey struct{}

// setAddr makes the client's address available to the interceptors, through ServerAddr.
func (i *interceptors) setAddr(addr string) {
	i.addr = &addr
	if len(i.handlers) > 0 {
		i.handlers = slices.Insert(i.handlers, 0, func(next Handler) Handler {
			return func(ctx context.Context, d *Delivery) error {
				return next(context.WithValue(ctx, serverAddrKey{}, &addr), d)
			}
		})
	}
	if len(i.groups) > 0 {
		i.groups = slices.Insert(i.groups, 0, func(next GroupHandler) GroupHandler {
			return func(ctx context.Context, records []*Record) error {
				return next(context.WithValue(ctx, serverAddrKey{}, &addr), records)
			}
		})
	}
}

type interceptionKey struct{}

// interception is the context of the interceptors of one publish. It collects what they pass to AfterSend, and is then
// the callback that gets the outcome, so that a publish allocates only once. A nil one has no observers.
type interception struct {
	context.Context
	addr *string
	done func(Ack, error) // the sender's callback, or nil

	mu        sync.Mutex // an interceptor may hand its context to a goroutine that outlives it
	ended     bool
	observers []func(Ack, error)
	slot      wire.Slot[func(Ack, error)]
}

// Value implements context.Context.
func (in *interception) Value(key any) any {
	switch key.(type) {
	case interceptionKey:
		return in
	case serverAddrKey:
		return in.addr
	}
	return in.Context.Value(key)
}

// end refuses further observers. It returns in, or nil if there are none.
func (in *interception) end() *interception {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.ended = true
	if len(in.observers) == 0 {
		return nil
	}
	return in
}

// report calls the observers last to first, so that the first interceptor is the outermost.
func (in *interception) report(ack Ack, err error) {
	if in == nil {
		return
	}
	for _, done := range slices.Backward(in.observers) {
		done(ack, err)
	}
}

// before returns the recipient of an asynchronous publish: the observers, and then the sender's callback, if any.
func (in *interception) before(done func(Ack, error)) producer.Recipient {
	if in == nil {
		return recipient(done)
	}
	in.done = done
	return producer.Recipient{Callback: in, OnlyObserves: done == nil}
}

// Complete implements producer.Callback.
func (in *interception) Complete(ack producer.Ack, err error) {
	in.report(Ack(ack), err)
	if in.done != nil {
		in.done(Ack(ack), err)
	}
}

// interceptSend replaces m by the result of the interceptors. The caller owes the observers an outcome, also after
// an error.
func (p *Producer) interceptSend(ctx context.Context, m *Message) (_ *interception, err error) {
	if len(p.c.intercept.sends) == 0 {
		return nil, nil
	}
	in := &interception{Context: ctx, addr: p.c.intercept.addr}
	for _, intercept := range p.c.intercept.sends {
		m.Headers = slices.Clip(m.Headers) // an append must not write into the caller's slice
		if *m, err = intercept(in, *m); err != nil {
			break
		}
	}
	return in.end(), err
}

// interceptBatch is interceptSend for a Batch.
func (p *Producer) interceptBatch(ctx context.Context, topic string, b *Batch) (_ *interception, err error) {
	if len(p.c.intercept.batches) == 0 {
		return nil, nil
	}
	in := &interception{Context: ctx, addr: p.c.intercept.addr}
	for _, intercept := range p.c.intercept.batches {
		if err = intercept(in, topic, b); err != nil {
			break
		}
	}
	return in.end(), err
}
