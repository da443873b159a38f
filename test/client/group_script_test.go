package client_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv/clienttest"
)

// teller is a broker of one member that a test plays: it answers what can only be answered in one way, and
// notes what it was asked.
type teller struct {
	*clienttest.Conn
	t       *testing.T
	asked   []string // every request but OPEN, as text
	join    clienttest.Request
	joined  protocol.GroupJoin
	subs    map[string]uint32            // by topic/partition
	replies map[uint64]clienttest.Opened // of OPEN, by handle
	refuse  map[string]*protocol.Error   // requests that are refused, by their text
	items   map[string]protocol.Code     // items of COMMIT that are refused
	silent  map[protocol.Opcode]bool     // what is not answered
	held    []clienttest.Request         // those
	push    uint64                       // last sequence
	last    uint32                       // handle
	beats   []protocol.GroupHeartbeat
}

func newTeller(t *testing.T, conn *clienttest.Conn) *teller {
	return &teller{Conn: conn, t: t, subs: map[string]uint32{}, replies: map[uint64]clienttest.Opened{}, refuse: map[string]*protocol.Error{},
		items: map[string]protocol.Code{}, silent: map[protocol.Opcode]bool{}}
}

func textOf(list []protocol.GroupHeld) string {
	var parts []string
	for _, l := range list {
		for _, it := range l.Items {
			parts = append(parts, fmt.Sprintf("%s/%d:%d", l.Topic, it.Partition, it.Epoch))
		}
	}
	return strings.Join(parts, " ")
}

// read handles one frame.
func (c *teller) read() {
	c.t.Helper()
	f := c.Next()
	h := *protocol.HeaderOf(f)
	if h.Magic() == protocol.MagicCredit {
		return
	}
	require.Equal(c.t, protocol.MagicRequest, h.Magic())
	end := protocol.HeaderSize + int(h.KeySize())
	r := clienttest.Request{Header: h, Key: string(f[protocol.HeaderSize:end]), Payload: f[end:]}
	text, reply := c.answer(r)
	if text != "" {
		c.asked = append(c.asked, text)
	}
	switch e := c.refuse[text]; {
	case c.silent[h.Opcode()]:
		c.held = append(c.held, r)
	case e != nil:
		delete(c.refuse, text)
		c.Refuse(r, e)
	case h.Opcode() != protocol.OpGroupJoin:
		c.Reply(r, reply)
	}
}

// answer is what a request says, and the answer to it.
func (c *teller) answer(r clienttest.Request) (text string, reply clienttest.Message) {
	c.t.Helper()
	switch r.Header.Opcode() {
	case protocol.OpOpen:
		var m protocol.Open
		require.NoError(c.t, m.Decode(r.Payload))
		c.last++
		c.replies[uint64(c.last)] = clienttest.Opened{Topic: r.Key, Partition: m.Partition}
		return "", &protocol.OpenReply{Handle: c.last, Partitions: 8}
	case protocol.OpGroupJoin:
		m := protocol.GroupJoin{}
		require.NoError(c.t, m.Decode(r.Payload))
		c.join, c.joined, c.push = r, m, 0
		return "join " + textOf(m.Held), nil
	case protocol.OpGroupSubscribe:
		var m protocol.GroupSubscribe
		require.NoError(c.t, m.Decode(r.Payload))
		o := c.replies[uint64(r.Header.RequestHandle())]
		at := fmt.Sprintf("%s/%d", o.Topic, o.Partition)
		c.subs[at] = m.Subscribe.Subscription
		start := m.Subscribe.From.Value
		if m.Subscribe.From.Kind == protocol.PositionEnd {
			start = 100
		}
		return fmt.Sprintf("subscribe %s:%d %v", at, m.Epoch, m.Subscribe.From), &protocol.SubscribeReply{Start: start, Stop: protocol.NoStop, End: 100}
	case protocol.OpGroupHeartbeat:
		var m protocol.GroupHeartbeat
		require.NoError(c.t, m.Decode(r.Payload))
		c.beats = append(c.beats, m)
		return "", nil
	case protocol.OpCommit:
		var m protocol.Commit
		require.NoError(c.t, m.Decode(r.Payload))
		var answer protocol.SettleReply
		for i, it := range m.Items {
			at := fmt.Sprintf("%s/%d:%d@%d", r.Key, it.Partition, it.Epoch, it.Committed)
			text += " " + at
			if code, bad := c.items[at]; bad {
				delete(c.items, at)
				answer.Refuse(uint32(i), code, "no")
			}
		}
		return "commit" + text, &answer
	case protocol.OpGroupReleased:
		var m protocol.GroupReleased
		require.NoError(c.t, m.Decode(r.Payload))
		return "released " + textOf(m.Items), nil
	case protocol.OpGroupFailing:
		return "", nil
	case protocol.OpGroupLeave:
		return "leave", nil
	case protocol.OpUnsubscribe:
		return "unsubscribe", nil
	}
	require.FailNow(c.t, "unexpected", "%v", r.Header.Opcode())
	return "", nil
}

// until reads until something was asked.
func (c *teller) until(text string) {
	c.t.Helper()
	for {
		for i, a := range c.asked {
			if a == text {
				c.asked = append(c.asked[:i], c.asked[i+1:]...)
				return
			}
		}
		c.read()
	}
}

// tell sends a push: the first answers the JOIN.
func (c *teller) tell(p *protocol.GroupPush) {
	c.t.Helper()
	p.Sequence = c.push
	c.push++
	if p.HeartbeatMillis == 0 {
		p.HeartbeatMillis, p.SessionMillis, p.HandoffMillis = 60_000, 120_000, 700
	}
	c.Reply(c.join, p)
}

func heldAt(partition, epoch uint32) []protocol.GroupHeld {
	return []protocol.GroupHeld{{Topic: "t", Items: []protocol.GroupPartition{{Partition: partition, Epoch: epoch}}}}
}

func assigned(items ...protocol.GroupStart) *protocol.GroupPush {
	return &protocol.GroupPush{Assign: []protocol.GroupAssigned{{Topic: "t", Items: items}}}
}

func start(partition, epoch uint32, committed uint64) protocol.GroupStart {
	return protocol.GroupStart{Partition: partition, Epoch: epoch, Committed: committed}
}

// membership is a loop over Batches that a test walks through: each batch waits for a word of the test.
type membership struct {
	t       *testing.T
	g       *client.Group
	batches chan *client.GroupBatch
	errs    chan error
	walk    chan func(*client.GroupBatch) bool // what the loop does with its batch; false = break
	hooks   chan string
	cancel  context.CancelFunc
}

// enter starts a member of group g with topic t, and the broker that it joins.
func enter(t *testing.T, s *clienttest.Script, opts ...client.GroupOption) (*teller, *membership) {
	t.Helper()
	_, c := dial(t, s)
	m := &membership{t: t, batches: make(chan *client.GroupBatch), errs: make(chan error, 10), walk: make(chan func(*client.GroupBatch) bool), hooks: make(chan string, 100)}
	hook := func(name string) func(string, []uint32) {
		return func(topic string, partitions []uint32) { m.hooks <- fmt.Sprint(name, " ", topic, partitions) }
	}
	opts = append(opts, client.WithGroupHooks(client.GroupHooks{Assigned: hook("assigned"), Revoking: hook("revoking"), Lost: hook("lost")}))
	g, err := c.JoinGroup("g", []string{"t"}, opts...)
	require.NoError(t, err)
	m.g = g
	var ctx context.Context
	ctx, m.cancel = context.WithCancel(context.Background())
	go func() {
		defer close(m.errs)
		for b, err := range g.Batches(ctx) {
			if err != nil {
				m.errs <- err
				continue
			}
			m.batches <- b
			if !(<-m.walk)(b) {
				return
			}
		}
	}()
	conn := newTeller(t, s.Greet())
	conn.until("join ")
	conn.tell(&protocol.GroupPush{})
	t.Cleanup(func() {
		m.cancel()
		conn.Drop()
		s.Stop()
		for {
			select {
			case <-m.batches:
			case m.walk <- func(*client.GroupBatch) bool { return true }:
			case _, more := <-m.errs:
				if !more {
					return
				}
			}
		}
	})
	return conn, m
}

// next waits for a batch and returns it with its records; the loop holds it until do.
func (m *membership) next() (*client.GroupBatch, string) {
	m.t.Helper()
	select {
	case b := <-m.batches:
		return b, fmt.Sprintf("%s/%d:%d [%d,%d)", b.Topic(), b.Partition(), b.Epoch(), b.First(), b.End())
	case err := <-m.errs:
		require.NoError(m.t, err)
	case <-time.After(patience):
		require.FailNow(m.t, "no batch came")
	}
	return nil, ""
}

func (m *membership) do(f func(*client.GroupBatch) bool) {
	m.t.Helper()
	select {
	case m.walk <- f:
	case <-time.After(patience):
		require.FailNow(m.t, "the loop has no batch")
	}
}

// done lets the loop take all records of its batch and ask for the next one.
func (m *membership) done() {
	m.t.Helper()
	m.do(func(b *client.GroupBatch) bool { values(b); return true })
}

func (m *membership) told(want string) {
	m.t.Helper()
	select {
	case got := <-m.hooks:
		require.Equal(m.t, want, got)
	case <-time.After(patience):
		require.FailNow(m.t, "no hook", "instead of %s", want)
	}
}

func (m *membership) fails() error {
	m.t.Helper()
	select {
	case err := <-m.errs:
		return err
	case <-time.After(patience):
		require.FailNow(m.t, "no error")
		return nil
	}
}

func values(b *client.GroupBatch) string {
	var list []string
	for rec := range b.Records() {
		list = append(list, fmt.Sprintf("%d@%d=%s", rec.Partition, rec.Offset, rec.Value))
	}
	return strings.Join(list, " ")
}
