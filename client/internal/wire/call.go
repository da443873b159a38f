package wire

import (
	"context"
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
)

// Call is a request that waits for its response.
//
// Ownership: the caller until the call is started, then the connection until it is answered.
type Call struct {
	// set before the call is started
	Flags uint16      // for the request header
	Then  func(*Call) // called with the response, and must not block; nil = the caller uses Wait

	// the response
	Payload []byte
	Pause   time.Duration // the delay that the broker requests before the next request
	Err     error
	items   uint32 // the record count of the response header

	conn *Conn         // set when the request is queued
	id   uint64        // correlation number
	done chan struct{} // closed on completion; nil with Then
}

// finish stores the response and notifies the caller, through Then or by ending Wait. On a consumer's connection it
// also wakes the consumer's loop, which collects answered calls with ConnSet.Advance instead of waiting for each.
func (k *Call) finish(payload []byte, err error) {
	k.Payload, k.Err = payload, err
	if k.Then != nil {
		k.Then(k)
		return
	}
	conn := k.conn
	close(k.done)
	if conn != nil && conn.inbox != nil { // see ConnSet.Advance
		concurrent.Wake(conn.inbox.Wake)
	}
}

// Sent reports whether the request was queued on a connection, and so may have reached the broker.
func (k *Call) Sent() bool { return k.conn != nil }

// Start sends a request and returns k. handle or topic is the request's subject; both may be zero.
//
// Errors of k: the broker's refusal, Throttled, ErrDisconnected.
func (c *Conn) Start(k *Call, op protocol.Opcode, handle uint32, topic string, payload []byte) *Call {
	return c.start(k, op, 0, handle, topic, payload)
}

// Subscribe starts a call that creates a subscription, such as SUBSCRIBE or QUEUE_SUBSCRIBE. The subscription's later
// frames arrive in the Inbox as pieces.
func (c *Conn) Subscribe(op protocol.Opcode, sub, handle uint32, payload []byte) *Call {
	return c.start(NewCall(), op, subscriptionBit|uint64(sub), handle, "", payload)
}

// Unsubscribe starts k as an UNSUBSCRIBE. No DELIVER for the subscription follows the response.
func (c *Conn) Unsubscribe(k *Call, sub uint32) *Call {
	m := protocol.Unsubscribe{Subscription: sub}
	return c.Start(k, protocol.OpUnsubscribe, 0, "", m.AppendTo(nil))
}

// Open starts k as an OPEN. Call.Opened decodes the response.
func (c *Conn) Open(k *Call, topic string, m protocol.Open) *Call {
	return c.Start(k, protocol.OpOpen, 0, topic, m.AppendTo(nil))
}

// Opened decodes the response to OPEN.
//
// Errors: that of the call; BadFrame for an invalid response.
func (k *Call) Opened() (reply protocol.OpenReply, err error) {
	if k.Err != nil {
		return reply, k.Err
	}
	if err := reply.Decode(k.Payload); err != nil {
		return reply, err
	}
	if reply.Handle == 0 || reply.Partitions == 0 || reply.Partitions > protocol.MaxPartitions {
		return reply, &protocol.Error{Code: protocol.BadFrame, Detail: fmt.Sprintf("OPEN answered handle %d, %d partitions", reply.Handle, reply.Partitions)}
	}
	return reply, nil
}

// TopicRules are the settings of a topic that producers apply.
type TopicRules struct {
	Compress   uint32 // the bits protocol.OpenedCompress and OpenedLZ4
	KeyHash    protocol.KeyHash
	MaxBacklog bool // see protocol.OpenedMaxBacklog
}

// Rules returns the topic's rules from a response to OPEN, whose header carries them in place of a record count.
func (k *Call) Rules() TopicRules {
	return TopicRules{
		Compress:   k.items & (protocol.OpenedCompress | protocol.OpenedLZ4),
		KeyHash:    protocol.OpenedKeyHash(k.items),
		MaxBacklog: k.items&protocol.OpenedMaxBacklog != 0,
	}
}

// AwaitOpened waits for the answer to OPEN.
//
// Errors: the context's; those of Opened.
func (k *Call) AwaitOpened(ctx context.Context) (protocol.OpenReply, error) {
	if _, _, err := k.Wait(ctx); err != nil {
		return protocol.OpenReply{}, err
	}
	return k.Opened()
}

// start registers k as waiting for a response, and queues its request for the write goroutine. The correlation number
// matches the response to the request; 0 means that the next free number is used. If the connection cannot take the
// request, k completes at once with the error.
func (c *Conn) start(k *Call, op protocol.Opcode, correlation uint64, handle uint32, topic string, payload []byte) *Call {
	c.mu.Lock()
	if err := c.refuseCall(); err != nil {
		c.mu.Unlock()
		k.finish(nil, err)
		return k
	}
	if correlation == 0 {
		correlation = c.nextCall()
	}
	k.conn, k.id = c, correlation
	c.calls[correlation] = k
	c.control = appendRequest(c.control, op, k.Flags, correlation, handle, topic, payload)
	c.mu.Unlock()
	concurrent.Wake(c.wake)
	return k
}

// refuseCall returns why no request can be sent, or nil: the connection has ended, or it already has maxCalls
// unanswered requests. The caller holds mu.
func (c *Conn) refuseCall() error {
	if c.err == nil && len(c.calls) >= maxCalls {
		return &protocol.Error{Code: protocol.Throttled, Detail: "unanswered requests of a connection", Actual: maxCalls + 1, Limit: maxCalls, Setting: "maxCalls"}
	}
	return c.err
}

// nextCall returns a correlation number below those of pings and subscriptions. The caller holds mu.
func (c *Conn) nextCall() uint64 {
	c.lastCall = (c.lastCall + 1) & 0x7FFFFFFF
	return c.lastCall
}

// NewCall returns a call for use with Wait.
func NewCall() *Call { return &Call{done: make(chan struct{})} }

// Done returns a channel that is closed when the call completes.
func (k *Call) Done() <-chan struct{} { return k.done }

// Wait waits for the response, and returns its payload, the pause that the broker asks for, and its error. If the
// context ends first, Wait unregisters the call. A late response is then dropped, and a draining connection does not
// stay open for it.
func (k *Call) Wait(ctx context.Context) ([]byte, time.Duration, error) {
	select {
	case <-k.done:
	case <-ctx.Done():
	}
	select {
	case <-k.done: // prefer the response if the context has also ended
		return k.Payload, k.Pause, k.Err
	default:
		if k.conn != nil {
			k.conn.takeCall(k.id)
			k.conn.maybeDrained()
		}
		return nil, 0, ctx.Err()
	}
}

// Ping sends a PING, and returns a call that completes with the PONG.
func (c *Conn) Ping() *Call {
	k := NewCall()
	c.mu.Lock()
	if c.err != nil {
		c.mu.Unlock()
		k.finish(nil, c.err)
		return k
	}
	id := c.nextCall() | pingBit
	k.conn, k.id = c, id
	c.calls[id] = k
	c.mu.Unlock()
	c.postPing(id)
	return k
}

// Correlation numbers: requests count from 1, pings have pingBit set, and subscriptions use subscriptionBit plus their
// number.
const (
	pingBit         = 1 << 31
	subscriptionBit = 1 << 32
)

// postPing queues a PING whose PONG will carry id. The id 0 is for pings that only test the connection, and that no
// call waits for.
func (c *Conn) postPing(id uint64) {
	var h protocol.Header
	h.PutPing(protocol.MagicPing, uint64(time.Now().UnixNano()), id)
	c.Post(h[:])
}
