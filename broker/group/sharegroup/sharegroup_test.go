package sharegroup

import (
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
	"github.com/millrace-mq/millrace/protocol/settingrules"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func open(t *testing.T, disk vfs.FS) *Groups {
	b, err := broker.Open(broker.Options{FS: disk, Now: func() int64 { return 1 }, Upkeep: -1})
	require.NoError(t, err)
	return New(b, func(name string) bool { return name == "readers" })
}

// withQueue returns a broker with the paused queue jobs, and a request to reset that beyond its end.
func withQueue(t *testing.T, disk vfs.FS) (*Groups, kafkawire.QueueReset) {
	s := open(t, disk)
	topic, err := s.broker.Create("orders", nil)
	require.NoError(t, err)
	info, err := s.broker.CreateSubscription(t.Context(), "orders", &protocol.SubscriptionSpec{Name: "jobs", DeadLetter: "failed"}, 0)
	require.NoError(t, err)
	require.NoError(t, s.broker.PauseSubscription(t.Context(), "orders", "jobs", true))
	return s, kafkawire.QueueReset{Topic: "orders", TopicID: topic.ID(), Generation: info.Generation, Starts: []uint64{9}}
}

func join(t *testing.T, s *Groups, name string) (kafkawire.GroupReply, error) {
	q := &kafkawire.ShareRequest{Member: kafkawire.ShareMember{ID: "m", Topics: []string{"orders"}}}
	return s.Serve(t.Context(), name, &kafkawire.GroupCall{Verb: kafkawire.ShareHeartbeat, Sharing: q})
}

func queueOf(t *testing.T, s *Groups) protocol.SubscriptionInfo {
	topic, err := s.broker.Topic("orders")
	require.NoError(t, err)
	info, err := topic.Subscription(&protocol.SubscriptionName{Name: "jobs"})
	require.NoError(t, err)
	return info
}

func TestAnInterruptedResetIsCompletedAfterARestart(t *testing.T) {
	disk := vfs.NewMem()
	s, q := withQueue(t, disk)
	before := queueOf(t, s)
	_, err := s.prepare(t.Context(), "jobs", q)
	require.NoError(t, err)
	require.NoError(t, s.broker.DeleteSubscription(t.Context(), "orders", "jobs"))
	require.NoError(t, s.broker.Close())

	s = open(t, disk)
	defer s.broker.Close()
	stored, err := s.load("jobs")
	require.NoError(t, err)
	fixture, err := os.ReadFile("testdata/reset.json")
	require.NoError(t, err)
	require.JSONEq(t, string(fixture), strings.Replace(stored[resetLabel], strconv.FormatUint(q.TopicID, 10), "1", 1))

	r, err := join(t, s, "jobs")
	require.NoError(t, err)
	require.Len(t, r.Sharing.Topics, 1)
	before.Spec.From = settingrules.NamedStart(protocol.Start) // a reset names its start
	require.Equal(t, before.Spec, queueOf(t, s).Spec)
	require.Zero(t, queueOf(t, s).Partitions[0].Start)
	require.Empty(t, s.list(caller{}, &kafkawire.ShareRequest{Stored: true}).Groups)
}

func TestAResetSparesANewerQueueAndARunningGroup(t *testing.T) {
	s, q := withQueue(t, vfs.NewMem())
	defer s.broker.Close()
	_, err := s.reset(t.Context(), caller{}, "jobs", q)
	require.NoError(t, err)
	_, err = s.reset(t.Context(), caller{}, "jobs", q)
	require.ErrorIs(t, err, protocol.Fenced)

	_, err = join(t, s, "jobs")
	require.NoError(t, err)
	q.Generation = queueOf(t, s).Generation
	outcome, err := s.reset(t.Context(), caller{}, "jobs", q)
	require.NoError(t, err)
	require.Equal(t, kafkawire.NotEmpty, outcome)
	require.Equal(t, q.Generation, queueOf(t, s).Generation)
}

func TestInvalidRequestsAreRefused(t *testing.T) {
	s := open(t, vfs.NewMem())
	defer s.broker.Close()
	require.ErrorIs(t, s.configure(t.Context(), caller{}, "jobs", nil, settingrules.Labels{resetLabel: "{}"}), protocol.BadRequest)
	require.ErrorIs(t, s.configure(t.Context(), caller{}, "jobs", nil, settingrules.Labels{"a": strings.Repeat("x", maxConfigBytes)}), protocol.TooLarge)
	require.ErrorIs(t, checkMember(kafkawire.ShareMember{ID: strings.Repeat("x", maxText+1), Epoch: 1}), protocol.BadRequest)
	r, err := join(t, s, "readers")
	require.NoError(t, err)
	require.Equal(t, kafkawire.ConsumerGroup, r.Outcome)
}

// Guarantee: this limit holds, and does not block the work that frees it.
func TestMembersAreBounded(t *testing.T) {
	l := members{groups: map[string]*group{}}
	joins := func(now int64, user, name string, id int, topic string) bool {
		_, outcome := l.beat(now, user, name, kafkawire.ShareMember{ID: strconv.Itoa(id), Topics: []string{topic}}, time.Second)
		return outcome == kafkawire.OK
	}
	for id := range maxMembers + 1 {
		require.Equal(t, id < maxMembers, joins(0, "ann", "many", id, "t"))
	}
	large := strings.Repeat("x", maxGroupBytes-2*memberOverhead)
	for i := range 4 {
		require.Equal(t, i < 3, joins(0, "ann", strconv.Itoa(i), 0, large))
	}
	require.False(t, joins(0, "bob", "0", 1, large), "the group is full")
	require.True(t, joins(0, "bob", "own", 0, large))
	require.True(t, joins(int64(time.Second), "ann", "new", 0, large), "expired members make room")
	require.Len(t, l.groups, 1)
}

// Guarantee: this limit holds, and does not block the work that frees it.
func TestOneUserCannotFillTheTableOfConfigs(t *testing.T) {
	s := open(t, vfs.NewMem())
	defer s.broker.Close()
	ann, large := caller{user: "ann"}, settingrules.Labels{"a": strings.Repeat("x", maxConfigBytes-1)}
	var err error
	for i := 0; err == nil; i++ {
		err = s.configure(t.Context(), ann, strconv.Itoa(i), nil, large)
	}
	require.ErrorIs(t, err, protocol.Quota)
	require.NoError(t, s.configure(t.Context(), caller{user: "bob"}, "own", nil, large))
	require.NoError(t, s.configure(t.Context(), ann, "0", nil, large), "it does not grow")
	require.ErrorIs(t, s.configure(t.Context(), ann, "0", []string{userLabel}, nil), protocol.BadRequest)
	require.NoError(t, s.configure(t.Context(), ann, "0", []string{"a"}, nil))
	stored, err := s.load("0")
	require.NoError(t, err)
	require.Empty(t, stored)
	require.NoError(t, s.configure(t.Context(), caller{user: "bob"}, "own", []string{"a"}, nil))
	require.NoError(t, s.configure(t.Context(), ann, "more", nil, large), "deleting has made room")
}

func TestNoOtherTopicBecomesTheConfigTopic(t *testing.T) {
	s, _ := withQueue(t, vfs.NewMem())
	defer s.broker.Close()
	_, err := s.broker.Create(kafkawire.ConfigTopic, nil)
	require.ErrorIs(t, err, protocol.BadName)
	_, err = s.broker.CreateSubscription(t.Context(), "orders", &protocol.SubscriptionSpec{Name: "q", DeadLetter: kafkawire.ConfigTopic}, 0)
	require.ErrorIs(t, err, protocol.BadName)
	restore := &clusterapi.Restore{Name: kafkawire.ConfigTopic}
	restore.Source = "orders"
	err = s.broker.CheckRestore(t.Context(), restore)
	require.ErrorIs(t, err, protocol.BadName)
}

// Adopting a queue alters it, and an operator may delete it at that moment.
func TestAlteringADeletedQueueDoesNotCreateIt(t *testing.T) {
	s, _ := withQueue(t, vfs.NewMem())
	require.NoError(t, s.broker.AlterSubscription(t.Context(), "orders", &protocol.SubscriptionSpec{Name: "jobs", DeadLetter: "other"}))
	require.Equal(t, "other", queueOf(t, s).Spec.DeadLetter)

	err := s.broker.AlterSubscription(t.Context(), "orders", &protocol.SubscriptionSpec{Name: "deleted", DeadLetter: "other"})
	require.ErrorIs(t, err, protocol.UnknownSubscription)
	_, err = s.specOf("orders", "deleted")
	require.ErrorIs(t, err, protocol.UnknownSubscription)
}
