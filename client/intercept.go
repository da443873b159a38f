package client

import (
	"context"
	"slices"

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
}

// wrap wraps a handler in the client's interceptors, last to first, so that the first is the outermost.
func (i *interceptors) wrap(h Handler) Handler {
	for _, intercept := range slices.Backward(i.handlers) {
		h = intercept(h)
	}
	return h
}
