package client_test

import (
	"context"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// memberLoop is a member whose loop hands on the offset of each record.
type memberLoop struct {
	offsets chan uint64
	values  chan string
	stop    func() // ends the loop and waits for it

	mu   sync.Mutex
	said []string // guarded by mu: what hooks were told
}

func (r *memberLoop) heard() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.said)
}

// memberOf begins a member of g.
func memberOf(t *testing.T, c *client.Client, topics []string, opts ...client.GroupOption) *memberLoop {
	t.Helper()
	r := &memberLoop{offsets: make(chan uint64, 10_000), values: make(chan string, 10_000)}
	tell := func(what string) func(string, []uint32) {
		return func(topic string, list []uint32) {
			r.mu.Lock()
			r.said = append(r.said, fmt.Sprintf("%s %s %v", what, topic, list))
			r.mu.Unlock()
		}
	}
	g, err := c.JoinGroup("g", topics, append(opts, client.WithGroupHooks(client.GroupHooks{Assigned: tell("got"), Revoking: tell("gives up"), Lost: tell("lost")}))...)
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(within(t))
	ended := make(chan struct{})
	var failed error
	go func() {
		defer close(ended)
		for b, err := range g.Batches(ctx) {
			failed = err
			if err != nil {
				return
			}
			for rec := range b.Records() {
				r.offsets <- rec.Offset
				r.values <- string(rec.Value)
			}
		}
	}()
	r.stop = func() {
		cancel()
		<-ended
		require.ErrorIs(t, failed, context.Canceled)
	}
	t.Cleanup(func() { cancel(); <-ended })
	return r
}

// next waits for n records and returns the offset of the first.
func (r *memberLoop) next(t *testing.T, n int) (first uint64) {
	t.Helper()
	for i := range n {
		select {
		case o := <-r.offsets:
			<-r.values
			if i == 0 {
				first = o
			}
		case <-time.After(patience):
			t.Fatalf("%d of %d records came, hooks were told %v", i, n, r.heard())
		}
	}
	return first
}

// commitTime is ample for a member to reconnect and commit what it has finished.
const commitTime = 6 * time.Second

// committed requires the group's offset in t/0 after pending commits have arrived.
func committed(t *testing.T, c *client.Client, want uint64) {
	t.Helper()
	testenv.Sleep(commitTime)
	at, err := c.Committed(within(t), "g", "t")
	require.NoError(t, err)
	require.Equal(t, want, at[0].Committed)
}

// A member that has no connection while its topic is deleted and made again begins at the start of the new one.
func TestGroupDisconnectedMemberReadsARecreatedTopicFromItsStart(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := open(t, b.Addr())
		topicOf(t, c, 1)
		share(t, c, 1, 500)
		l := &line{}
		r := memberOf(t, another(t, b.Addr(), client.Dialer(l.dial)), []string{"t"})
		require.Zero(t, r.next(t, 500))
		committed(t, c, 500)
		l.kill()
		require.NoError(t, c.DeleteTopic(within(t), "t"))
		topicOf(t, c, 1)
		share(t, c, 1, 600)
		l.mu.Lock()
		l.cut = false
		l.mu.Unlock()
		require.Zero(t, r.next(t, 600), "the group skips records of the new topic")
		committed(t, c, 600)
	})
}

// A member that runs goes on when its topic is deleted and made again: it asks for the new one, and gives it up at the
// end like any other.
func TestGroupRunningMemberContinuesInARecreatedTopic(t *testing.T) {
	for _, create := range []bool{false, true} {
		runSubtest(t, fmt.Sprint("auto_create=", create), func(t *testing.T) {
			b := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) { o.AutoCreate = func(string) bool { return create } }})
			c := open(t, b.Addr())
			topicOf(t, c, 1)
			share(t, c, 1, 10)
			r := memberOf(t, another(t, b.Addr()), []string{"t"}, client.InitialPosition(protocol.End))
			committed(t, c, 10)
			require.NotEmpty(t, r.heard())
			for range 3 {
				require.NoError(t, c.DeleteTopic(within(t), "t"))
				topicOf(t, c, 1)
				share(t, c, 1, 20)
				require.Zero(t, r.next(t, 20), "also by a member that begins at the end")
			}
			committed(t, c, 20)
			r.stop()
			said := r.heard()
			require.Equal(t, "gives up t [0]", said[len(said)-1], "%v", said)
			require.LessOrEqual(t, len(said), 3*4+2, "got and lost at most twice each time: %v", said)
		})
	}
}

// A broker that lost its data directory, or another one under the same address: what a member held, and has yet to
// commit, is of other topics, though their names, partitions and epochs are the same.
func TestGroupMemberDropsItsStateForAnotherDataDirectory(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		first, second := testenv.Start(t), testenv.Start(t)
		c, d := open(t, first.Addr()), another(t, second.Addr())
		for _, c := range []*client.Client{c, d} {
			topicOf(t, c, 1)
			share(t, c, 1, 500)
		}
		var at atomic.Value
		at.Store(first.Addr())
		l := &line{}
		m := another(t, first.Addr(), client.Dialer(func(ctx context.Context, network, _ string) (net.Conn, error) {
			return l.dial(ctx, network, at.Load().(string))
		}))
		there := memberOf(t, d, []string{"t"}, client.ManualCommit())
		require.Zero(t, there.next(t, 500))
		lost := make(chan struct{}, 10)
		g := joinGroup(t, m, client.ManualCommit(), client.WithGroupHooks(client.GroupHooks{Lost: func(string, []uint32) { lost <- struct{}{} }}))
		for b, err := range g.Batches(within(t)) {
			require.NoError(t, err)
			for range b.Records() {
			}
			require.EqualValues(t, 1, b.Epoch())
			l.kill()
			at.Store(second.Addr())
			failed := make(chan error, 1)
			go func() { failed <- b.Commit(within(t)) }()
			l.mu.Lock()
			l.cut = false
			l.mu.Unlock()
			require.ErrorIs(t, <-failed, client.ErrFenced)
			<-lost
			break
		}
		now, err := d.Committed(within(t), "g", "t")
		require.NoError(t, err)
		require.Zero(t, now[0].Committed, "the other member has committed nothing since its start")
	})
}

// One of its topics is deleted, and its connection breaks: a member goes on with the others, does not make the topic
// again, and gets it when a client does.
func TestGroupMemberSurvivesADeletedTopicAndGetsItBack(t *testing.T) {
	for _, create := range []bool{true, false} {
		runSubtest(t, fmt.Sprint("auto_create=", create), func(t *testing.T) {
			b := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) { o.AutoCreate = func(string) bool { return create } }})
			c := open(t, b.Addr())
			topicOf(t, c, 1)
			_, err := c.CreateTopic(within(t), "u", nil, false)
			require.NoError(t, err)
			l := &line{}
			r := memberOf(t, another(t, b.Addr(), client.Dialer(l.dial)), []string{"t", "u"})
			share(t, c, 1, 1)
			r.next(t, 1)
			synctest.Wait() // the partition of u is assigned too
			require.NoError(t, c.DeleteTopic(within(t), "u"))
			l.drop()
			share(t, c, 1, 1)
			r.next(t, 1)
			_, err = c.DescribeTopic(within(t), "u")
			require.ErrorIs(t, err, protocol.UnknownTopic, "it was deleted, and nobody published there")
			_, err = c.CreateTopic(within(t), "u", nil, false)
			require.NoError(t, err)
			p := producer(t, c)
			_, err = p.Send(within(t), client.Message{Topic: "u", Value: []byte("back")})
			require.NoError(t, err)
			require.NoError(t, p.Close(within(t)))
			r.next(t, 1)
			require.Contains(t, r.heard(), "lost u [0]", "it was told")
			r.stop()
		})
	}
}

// A group that begins at the end, and is away while its topic gets more partitions, finds all that came into them.
func TestGroupFromTheEndSkipsNothingInNewPartitions(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := open(t, testenv.Start(t).Addr())
		topicOf(t, c, 1)
		share(t, c, 1, 5)
		r := memberOf(t, c, []string{"t"}, client.InitialPosition(protocol.End))
		committed(t, c, 5)
		r.stop()
		_, err := c.AlterTopic(within(t), "t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 2}})
		require.NoError(t, err)
		share(t, c, 2, 10)
		r = memberOf(t, c, []string{"t"}, client.InitialPosition(protocol.End))
		r.next(t, 20)
		r.stop()
	})
}
