package wire

import (
	"time"

	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
)

// PollInterval is how often clients poll a topic for changes.
const PollInterval = 5 * time.Second

// A broker with FeatureGrowth announces that some topic has grown. Consumers then poll more than once, because another
// node may answer that has not heard of the change yet. They do the same after connecting, and otherwise poll rarely.
const (
	pollsPerGrowth = 3
	rarePoll       = 2 * time.Minute
)

// Growth lets a consumer notice that its topic has gained partitions, by polling their number. It belongs to one
// goroutine and one connection.
type Growth struct {
	answer    chan int // capacity 1: the result of the poll in flight; nil = none is in flight
	asked     int64    // when the last poll was sent, by the clock of Peer.Now
	seen      uint64   // the connection's last announcement
	pollsLeft int      // successful polls still to be made for that announcement
}

// NewGrowth returns a Growth for a connection on which the number of partitions was just learned.
func NewGrowth(now int64) Growth { return Growth{asked: now, pollsLeft: pollsPerGrowth} }

// Partitions returns the number of partitions if a poll was answered since the last call, and otherwise 0. It starts a
// poll if one is due, and never blocks. A response signals the connection's Inbox.Wake.
func (g *Growth) Partitions(c *Conn, topic string, now int64) (n int) {
	// Collect the answer to the last poll, if it has arrived.
	select {
	case n = <-g.answer:
		g.answer = nil
		if n > 0 {
			g.pollsLeft = max(g.pollsLeft-1, 0)
		}
	default:
	}
	if id := c.growths.Load(); id != g.seen { // the broker has announced new partitions, so poll often for a while
		g.seen, g.pollsLeft = id, pollsPerGrowth
	}
	interval := PollInterval
	// This broker announces growth, so rare polls are enough.
	if g.pollsLeft == 0 && c.Hello.Features&protocol.FeatureGrowth != 0 {
		interval = rarePoll
	}
	// The margin keeps a caller whose timer has the same period from missing every other turn.
	if g.answer == nil && now-g.asked >= int64(interval-PollInterval/10) {
		answer := make(chan int, 1)
		g.answer, g.asked = answer, now
		c.Poll(topic, func(reply protocol.OpenReply, _ TopicRules, _ error) { // the topic's subscriptions get the error, too
			answer <- int(reply.Partitions)
			if c.inbox != nil {
				concurrent.Wake(c.inbox.Wake)
			}
		})
	}
	return n
}

// Poll asks for the partitions and limits of a topic without creating it. It uses OPEN, which every broker answers and
// every user of the topic may send, and releases the handle. then is called as Call.Then is; with an error, reply is zero.
func (c *Conn) Poll(topic string, then func(reply protocol.OpenReply, rules TopicRules, err error)) {
	c.AskLed(topic, func(led Led) { c.poll(topic, led.First(), then) })
}

// poll opens one partition, passes what the response says about the topic to then, and closes the handle again.
func (c *Conn) poll(topic string, partition uint32, then func(reply protocol.OpenReply, rules TopicRules, err error)) {
	c.Open(&Call{Then: func(k *Call) {
		reply, err := k.Opened()
		if err != nil {
			then(protocol.OpenReply{}, TopicRules{}, err)
			return
		}
		c.postClose(reply.Handle)
		then(reply, k.Rules(), nil)
	}}, topic, protocol.Open{Partition: partition, Flags: protocol.OpenNoCreate})
}

// Release closes a handle, unless it is 0. Its subscriptions end, and runs that were sent on it are still answered.
// Release neither blocks nor calls back, so the caller may hold a lock.
func (c *Conn) Release(handle uint32) {
	if handle != 0 {
		c.postClose(handle)
	}
}

// postClose queues a CLOSE request for a handle, without waiting for the response.
func (c *Conn) postClose(handle uint32) { c.PostRequest(protocol.OpClose, handle, nil) }

// PostRequest sends a request that ends the use of a handle. The answer is not awaited, so closing thousands of handles does
// not use up maxCalls. The bytes are bounded by the handles that the broker gave.
func (c *Conn) PostRequest(op protocol.Opcode, handle uint32, payload []byte) {
	c.mu.Lock()
	if c.err == nil {
		c.control = appendRequest(c.control, op, 0, c.nextCall(), handle, "", payload)
	}
	c.mu.Unlock()
	concurrent.Wake(c.wake)
}
