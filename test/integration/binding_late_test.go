package integration

import (
	"context"
	"fmt"
	"maps"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
	"github.com/millrace-mq/millrace/protocol/cronwire"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/protocol/operation"
	"github.com/millrace-mq/millrace/protocol/settingrules"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

const boundPartitions = 2

// bindingScene is a topic t with a queue q, a group g, a schedule, a schema, messages and a delayed message.
type bindingScene struct {
	*testing.T
	admin  *client.Client
	open   func(...client.Option) *client.Client
	dial   func(ctx context.Context, network, addr string) (net.Conn, error)
	addr   string // for dial
	ticket uint64

	filtersLate bool // the queue gets a filter after it has taken the messages
}

// narrowFilter changes the filter of q while that is paused, which leaves the waiting jobs to BACKLOG_FILTER.
func (s *bindingScene) narrowFilter(filter string) {
	require.NoError(s, s.admin.PauseSubscription(s.Context(), "t", "q"))
	must(s.admin.AlterSubscription(s.Context(), "t", protocol.SubscriptionSpec{Name: "q", Match: filter}))
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func (s *bindingScene) createTopic() {
	_ = s.admin.DeleteTopic(s.Context(), "t") // it may not exist
	must(s.admin.CreateTopic(s.Context(), "t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: boundPartitions},
		{ID: protocol.SettingCleanup, Value: uint64(protocol.CleanupDelete | protocol.CleanupCompact)}}, false))
	s.publish(3)
	s.createParts(1)
}

// createParts replaces everything in the topic except its messages.
func (s *bindingScene) createParts(committed uint64) {
	testenv.Sleep(time.Millisecond)
	ctx, c := s.Context(), s.admin
	_, _, _ = c.DeleteSubscription(ctx, "t", "q"), c.DeleteCron(ctx, "t", "c"), c.DeleteSchema(ctx, "t") // they may not exist
	must(c.DeleteGroup(ctx, "g"))
	must(c.CreateSubscription(ctx, "t", protocol.SubscriptionSpec{Name: "q", From: protocol.Start}, false))
	if s.filtersLate {
		s.narrowFilter("type=a")
	}
	must(c.PutCron(ctx, client.Cron{Topic: "t", Name: "c", Expression: "0 0 1 6 *", Value: []byte("1")}))
	must(c.SeekGroup(ctx, "g", "t", []protocol.OffsetsItem{{Position: protocol.At(committed)}}, false))
	_, _, err := c.SetSchema(ctx, "t", []byte(`{"type":"number"}`), client.SchemaWarn)
	require.NoError(s, err)
}

// publish adds n messages to each partition, and one delayed message.
func (s *bindingScene) publish(n uint32) {
	p := must(s.admin.NewProducer())
	for i := range n * boundPartitions {
		must(p.Send(s.Context(), client.Message{Topic: "t", Partition: client.Partition(i % boundPartitions), Key: []byte("k"), Value: []byte("1")}))
	}
	s.ticket = must(p.Send(s.Context(), client.Message{Topic: "t", Partition: client.Partition(0), Value: []byte("1"), Delay: time.Hour})).Ticket
	require.NoError(s, p.Close(s.Context()))
}

type state struct {
	Settings, QueueSettings   string
	Stored, Ready, Committed  uint64
	CommittedWithoutEpoch     uint64
	Delayed, CancelledInQueue int
	Compactions               uint32
	Cron, Schema              bool
}

func (s *bindingScene) state() (now state) {
	testenv.Sleep(time.Second)
	ctx, c := s.Context(), s.admin
	topic, err := c.DescribeTopic(ctx, "t")
	if err != nil {
		require.ErrorIs(s, err, protocol.UnknownTopic)
		return now
	}
	now.Settings = fmt.Sprint(topic.Settings)
	for _, p := range topic.Partitions {
		now.Stored += p.End - p.Start
	}
	if q, err := c.DescribeSubscription(ctx, "t", "q"); err == nil {
		now.Ready, now.QueueSettings = q.Counts.Ready, fmt.Sprint(q.Spec)
	}
	for delayed := range c.Scheduled(ctx, "t", 0, client.ScheduleFilter{}) {
		now.Delayed++
		status, _ := must(c.Queue("t", "q")).Status(ctx, client.JobWithTicket(0, delayed.Index)) // the queue may not exist
		if status.State == protocol.StateCancelled {
			now.CancelledInQueue++
		}
	}
	now.Committed = must(c.Committed(ctx, "g", "t", 0))[0].Committed
	now.CommittedWithoutEpoch = must(c.Committed(ctx, "free", "t", 0))[0].Committed
	now.Compactions = must(c.Compaction(ctx, "t", 0))[0].Runs
	_, err = c.DescribeCron(ctx, "t", "c", 1)
	now.Cron = err == nil
	_, err = c.DescribeSchema(ctx, "t", 0)
	now.Schema = err == nil
	return now
}

// heldConn holds the first request of an opcode back until release is closed.
type heldConn struct {
	net.Conn
	op            protocol.Opcode
	held, release chan struct{}
}

func (c *heldConn) Write(b []byte) (int, error) {
	if h := protocol.HeaderOf(b); h.Magic() == protocol.MagicRequest && h.Opcode() == c.op {
		select {
		case c.held <- struct{}{}:
			<-c.release
		case <-c.release:
		}
	}
	return c.Conn.Write(b)
}

// delay keeps a request on the network while meanwhile runs. It returns the states before and after its arrival.
func (s *bindingScene) delay(op protocol.Opcode, send sender, meanwhile func()) (before, after state, err error) {
	s.createTopic()
	if op == protocol.OpSubscriptionRewind { // it affects only settled messages
		must(s.admin.PurgeSubscription(s.Context(), "t", "q"))
	}
	if op == protocol.OpRewindWithdraw {
		must(s.admin.PurgeSubscription(s.Context(), "t", "q"))
		must(s.admin.RewindQueue(s.Context(), client.Rewind{Topic: "t", Queue: "q"}))
	}
	held, release, done := make(chan struct{}), make(chan struct{}), make(chan error, 1)
	c := s.open(client.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
		nc, err := s.dial(ctx, network, addr)
		return &heldConn{nc, op, held, release}, err
	}))
	defer c.Close()
	go func() { done <- send(s, c, op) }()
	select {
	case <-held:
	case err := <-done:
		s.Fatalf("%v was not sent: %v", op, err)
	}
	meanwhile()
	before = s.state()
	close(release)
	err = <-done
	return before, s.state(), err
}

type sender func(*bindingScene, *client.Client, protocol.Opcode) error

func ask(key string, m interface{ AppendTo([]byte) []byte }) sender {
	return func(s *bindingScene, c *client.Client, op protocol.Opcode) error {
		return raw.Of(c).Ask(s.Context(), op, key, m, nil)
	}
}

var (
	lowerRetention = protocol.TopicSettings{{ID: protocol.SettingRetention, Value: 3_600_000}}
	firstMessage   = &jobwire.Selection{Name: "q", Offsets: []uint64{0}}
)

var operations = map[protocol.Opcode]struct {
	send sender
	// effect is what the request does to a topic that had 3 messages in each partition, and has got 2 more.
	// nil = some change that does not depend on the messages.
	effect func(*state)
}{
	protocol.OpTopicDelete:   {ask("t", nil), nil},
	protocol.OpTopicAlter:    {ask("t", &lowerRetention), nil},
	protocol.OpTopicRedefine: {ask("t", &settingrules.TopicDefinition{Settings: lowerRetention}), nil},
	protocol.OpTopicCompact:  {ask("t", &protocol.TopicCompact{}), nil},
	protocol.OpTopicTrim: {ask("t", &protocol.TopicTrim{Partition: protocol.AllPartitions, To: protocol.End}),
		func(s *state) { s.Stored, s.Ready = 4, 4 }},
	protocol.OpScheduleCancel: {func(s *bindingScene, c *client.Client, _ protocol.Opcode) error {
		_, err := c.CancelScheduled(s.Context(), "t", 0, s.ticket)
		return err
	}, func(s *state) { s.Delayed = 1 }},
	protocol.OpScheduleCancelMany: {func(s *bindingScene, c *client.Client, op protocol.Opcode) error {
		return ask("t", &protocol.ScheduleTickets{Indexes: []uint64{s.ticket}})(s, c, op)
	}, func(s *state) { s.Delayed = 1 }},
	protocol.OpScheduleCancelJob: {func(s *bindingScene, c *client.Client, op protocol.Opcode) error {
		return ask("t", &jobwire.DelayedJob{Index: s.ticket, Queue: "q"})(s, c, op)
	}, func(s *state) { s.CancelledInQueue = 1 }},
	protocol.OpSchemaDelete: {ask("t", nil), func(s *state) { s.Schema = false }},
	protocol.OpCronDelete:   {ask("t", &cronwire.Delete{Name: "c"}), func(s *state) { s.Cron = false }},
	protocol.OpSubscriptionCreate: {func(s *bindingScene, c *client.Client, _ protocol.Opcode) error {
		_, err := c.AlterSubscription(s.Context(), "t", protocol.SubscriptionSpec{Name: "q", DeadLetter: protocol.NoDeadLetter})
		return err
	}, nil},
	protocol.OpSubscriptionDelete: {ask("t", &protocol.SubscriptionName{Name: "q"}), nil},
	protocol.OpSubscriptionPurge: {ask("t", &protocol.SubscriptionPurge{Partition: protocol.AllPartitions, Name: "q"}),
		func(s *state) { s.Ready = 4 }},
	protocol.OpSubscriptionRewind: {ask("t", &protocol.SubscriptionRewind{Partition: protocol.AllPartitions, Name: "q"}),
		func(s *state) { s.Ready = 10 }},
	protocol.OpRewindWithdraw: {ask("t", &protocol.RewindWithdraw{Partition: protocol.AllPartitions, Name: "q"}),
		func(s *state) { s.Ready = 4 }},
	protocol.OpBacklogFilter: {ask("t", &protocol.SubscriptionPurge{Partition: protocol.AllPartitions, Name: "q"}),
		func(s *state) { s.Ready = 0 }},
	protocol.OpMessageDead:   {ask("t", firstMessage), func(s *state) { s.Ready = 9 }},
	protocol.OpMessagePurge:  {ask("t", firstMessage), func(s *state) { s.Ready = 9 }},
	protocol.OpMessageCancel: {ask("t", firstMessage), func(s *state) { s.Ready = 9 }},
	protocol.OpSeek: {ask("t", &protocol.Seek{Group: "g", Items: []protocol.OffsetsItem{{Position: protocol.End}}}),
		func(s *state) { s.Committed = 3 }},
	protocol.OpCommit: {func(s *bindingScene, c *client.Client, _ protocol.Opcode) error {
		return c.CommitGroup(s.Context(), "free", "t", map[uint32]uint64{0: 3})
	}, func(s *state) { s.CommittedWithoutEpoch = 3 }},
	protocol.OpGroupDelete:  {ask("g", nil), func(s *state) { s.Committed = protocol.NoStop }},
	protocol.OpOffsetDelete: {ask("t", &protocol.Committed{Group: "g"}), func(s *state) { s.Committed = protocol.NoStop }},
}

func inEachLayout(t *testing.T, test func(*bindingScene)) {
	t.Run("standalone", func(t *testing.T) {
		testenv.Run(t, func(t *testing.T) {
			b := testenv.Start(t)
			test(&bindingScene{T: t, admin: b.Client(), open: b.Client, dial: b.Dial})
		})
	})
	t.Run("cluster", func(t *testing.T) {
		soak.FurtherLayout(t)
		testenv.Run(t, func(t *testing.T) {
			c := clustertest.Start(t)
			test(&bindingScene{T: t, admin: c.Nodes[0].Client(), open: c.Nodes[1].Client, dial: c.Dial, addr: c.Nodes[1].Addr})
		})
	})
}

func TestLateRequestAffectsOnlyWhatExistedWhenItWasIssued(t *testing.T) {
	for _, op := range slices.Sorted(maps.Keys(binding.Rules)) {
		t.Run(op.String(), func(t *testing.T) {
			require.Contains(t, operations, op)
			o := operations[op]
			inEachLayout(t, func(s *bindingScene) {
				s.filtersLate = op == protocol.OpBacklogFilter
				before, after, err := s.delay(op, o.send, s.createTopic)
				require.Equal(s, before, after, "a new topic")
				require.ErrorContains(s, err, "after the request was issued")

				if binding.Rules[op].Version != binding.Nothing {
					before, after, err = s.delay(op, o.send, func() { s.createParts(2) })
					require.Equal(s, before, after, "a new queue, schedule, schema or group")
					require.ErrorContains(s, err, "after the request was issued")
				}

				before, after, err = s.delay(op, o.send, func() { s.publish(2) })
				require.NoError(s, err)
				require.NotEqual(s, before, after)
				if o.effect != nil {
					o.effect(&before)
					require.Equal(s, before, after, "new messages")
				}

				before, after, err = s.delay(op, o.send, func() { testenv.Sleep(binding.Lifetime) })
				require.Equal(s, before, after, "its sender has given up")
				require.ErrorIs(s, err, protocol.UnknownOutcome)
			})
		})
	}
}

func TestLateDropKeepsTheLettersOfANewTopic(t *testing.T) {
	inEachLayout(t, func(s *bindingScene) {
		create := func() {
			testenv.Sleep(time.Millisecond)
			s.createTopic()
			must(s.admin.CreateSubscription(s.Context(), "t", protocol.SubscriptionSpec{Name: client.DeadLetterSubscription, From: protocol.Start}, false))
		}
		create()
		dropped, err := s.admin.DropDeadLetters(s.Context(), "t", func(*client.Record) bool {
			create()
			return true
		}, 1)
		require.ErrorIs(s, err, protocol.UnknownTopic)
		require.Zero(s, dropped)
	})
}

// Guarantee: this limit holds, and does not block the work that frees it.
func TestUnusedBindingsAreLimitedAndExpire(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client(client.RequestTimeout(time.Second))
		large := &binding.Scope{Opcode: protocol.OpTopicTrim, Confirmed: true, Ends: make([]binding.End, protocol.MaxPartitions-1)}
		bind := func() error {
			return raw.Of(c).Ask(t.Context(), protocol.OpBind, "t", &binding.Request{Opcode: large.Opcode, Scope: large.String()}, nil)
		}
		for range 16 {
			require.NoError(t, bind())
		}
		require.ErrorIs(t, bind(), protocol.Throttled)
		testenv.Sleep(binding.Lifetime)
		require.NoError(t, bind())
	})
}

func TestEveryOperationThatDestroysHasARule(t *testing.T) {
	for _, row := range operation.Table {
		if row.Audit == operation.Destroys {
			require.Contains(t, binding.Rules, protocol.Opcode(row.Opcode))
		}
	}
}

// muteConn loses every BIND, as if its broker had frozen.
type muteConn struct{ net.Conn }

func (c muteConn) Write(b []byte) (int, error) {
	if h := protocol.HeaderOf(b); h.Magic() == protocol.MagicRequest && h.Opcode() == protocol.OpBind {
		return len(b), nil
	}
	return c.Conn.Write(b)
}

func TestTimeoutBeforeTheRequestIsSentSaysThatItHasNoEffect(t *testing.T) {
	inEachLayout(t, func(s *bindingScene) {
		s.createTopic()
		c := s.open(client.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
			nc, err := s.dial(ctx, network, addr)
			return muteConn{nc}, err
		}))
		err := c.DeleteTopic(s.Context(), "t")
		require.ErrorIs(s, err, context.DeadlineExceeded)
		require.ErrorContains(s, err, "cannot take effect later")
		require.NotZero(s, s.state().Stored)
	})
}

func TestLateFilteringOfABacklogKeepsNewerJobs(t *testing.T) {
	inEachLayout(t, func(s *bindingScene) {
		s.filtersLate = true
		before, after, err := s.delay(protocol.OpBacklogFilter, operations[protocol.OpBacklogFilter].send, func() {
			must(s.admin.AlterSubscription(s.Context(), "t", protocol.SubscriptionSpec{Name: "q", Match: protocol.NoFilter}))
			s.publish(2)
			s.narrowFilter("type=b")
		})
		require.NoError(s, err)
		require.EqualValues(s, 10, before.Ready)
		require.EqualValues(s, 4, after.Ready)
	})
}
