package integration

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/jobs"
	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/broker/diagnosis/health"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

// groupWorker is a member whose handler returns an error for calls with the value "bad".
type groupWorker struct {
	group   *client.Group
	stop    func()
	verdict atomic.Pointer[error]

	mu      sync.Mutex
	handled []string
}

func (s flowSite) workGroup(name, topic string, verdict error) *groupWorker {
	g, err := s.cl.JoinGroup(name, []string{topic})
	require.NoError(s, err)
	w := &groupWorker{group: g}
	w.verdict.Store(&verdict)
	ctx, cancel := context.WithCancel(s.Context())
	var running sync.WaitGroup
	running.Go(func() { assert.NoError(s, g.Work(ctx, w.handle)) })
	w.stop = func() {
		cancel()
		running.Wait()
	}
	return w
}

func (w *groupWorker) handle(_ context.Context, records []*client.Record) error {
	isBad := func(r *client.Record) bool { return string(r.Value) == "bad" }
	if verdict := *w.verdict.Load(); verdict != nil && slices.ContainsFunc(records, isBad) {
		return verdict
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, r := range records {
		w.handled = append(w.handled, string(r.Value))
	}
	return nil
}

// take returns the values that are handled until some seconds from now.
func (w *groupWorker) take() []string { return w.takeAfter(10 * time.Second) }

func (w *groupWorker) takeAfter(d time.Duration) []string {
	testenv.Sleep(d)
	w.mu.Lock()
	defer w.mu.Unlock()
	handled := w.handled
	w.handled = nil
	return handled
}

func (s flowSite) groupActivity(name string) (a activity.GroupActivity) {
	require.NoError(s, raw.Of(s.cl).Ask(s.Context(), protocol.OpGroupActivity, name, nil, &a))
	return a
}

func (s flowSite) healthNotices() string {
	var reply adminwire.HealthReply
	require.NoError(s, raw.Of(s.cl).Ask(s.Context(), protocol.OpHealth, health.NoticeCheck, &adminwire.Health{}, &reply))
	return strings.Join(health.TakeWarnings(&reply), "\n")
}

func (s flowSite) lettersOf(topic string, filter jobs.LetterFilter) (list []jobs.Letter) {
	letters, err := jobs.SelectLetters(s.Context(), s.cl, new(manage.Availability), topic, filter)
	require.NoError(s, err)
	require.NoError(s, letters.Each(s.Context(), func(d *jobs.Letter) error {
		list = append(list, *d)
		list[len(list)-1].Record = d.Record.Clone()
		return nil
	}))
	return list
}

func (s flowSite) publishValues(topic string, values ...string) {
	for _, value := range values {
		s.enqueue(topic, client.Message{Value: []byte(value)})
	}
}

func (s flowSite) seekGroup(name, topic string, offset uint64) {
	_, err := s.cl.SeekGroup(s.Context(), name, topic, []protocol.OffsetsItem{{Position: protocol.At(offset)}}, false)
	require.NoError(s, err)
}

var errBadRecord = errors.New("no such \x1b[1mtenant")

func TestTheRecordThatHoldsUpAPartitionIsNamed(t *testing.T) {
	for _, nodes := range soak.Layouts(1, 3) {
		onFlowSite(t, nodes, client.Prefetch(1), func(s flowSite) {
			s.publishValues("a", "one", "bad", "two", "bad", "three")
			w := s.workGroup("totals", "a", errBadRecord)
			defer w.stop()
			require.Equal(s, []string{"one"}, w.take())
			testenv.Sleep(2 * activity.Interval)

			a := s.groupActivity("totals")
			require.Equal(s, activity.Failing, a.State)
			require.Len(s, a.Failing, 1)
			require.Equal(s, "a/0@1", a.Failing[0].Address().String())
			require.Equal(s, errBadRecord.Error(), a.Failing[0].Error)
			require.Greater(s, a.Failing[0].Attempts, uint32(3))
			for _, text := range []string{a.Diagnosis, s.healthNotices()} {
				require.Contains(s, text, `on a/0@1 with "no such \x1b[1mtenant"`)
				require.Contains(s, text, "millrace groups seek totals a/0 --to 2")
			}

			s.seekGroup("totals", "a", 2)
			require.Empty(s, s.groupActivity("totals").Failing, "the owner's epoch has changed")
			require.Equal(s, []string{"two"}, w.take())
			require.EqualValues(s, 3, s.groupActivity("totals").Failing[0].Offset)

			w.verdict.Store(new(error))
			require.Equal(s, []string{"bad", "three"}, w.take())
			require.Empty(s, s.groupActivity("totals").Failing)
			testenv.Sleep(2 * activity.Interval)
			require.NotContains(s, s.healthNotices(), "totals")
		})
	}
}

func TestAFailingRecordIsNamedAgainAfterARestart(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		s := flowSite{chunkSite: &chunkSite{site: &site{T: t, cl: b.Client()}}}
		var err error
		s.producer, err = s.cl.NewProducer(client.Durable(protocol.LevelDurable))
		require.NoError(t, err)
		s.publishValues("a", "bad")
		w := s.workGroup("totals", "a", errBadRecord)
		defer w.stop()
		require.Empty(t, w.take())
		before := s.groupActivity("totals").Failing[0]
		b.Restart(true)
		require.Empty(t, w.take())
		after := s.groupActivity("totals").Failing[0]
		require.Greater(t, after.Attempts, before.Attempts)
		require.WithinDuration(t, before.Since, after.Since, time.Second)
	})
}

func TestAGroupsFailuresOutlastTheLossOfEachNode(t *testing.T) {
	onFlowSite(t, 3, client.Prefetch(1), func(s flowSite) {
		w := s.workGroup("totals", "t", errBadRecord)
		defer w.stop()
		for i, lost := range s.Nodes {
			w.verdict.Store(&errBadRecord)
			s.publishValues("t", "bad", "good")
			require.Empty(s, w.take())
			lost.Kill()
			testenv.Sleep(20*time.Second + 2*activity.Interval)
			for _, n := range s.Others(lost) {
				through := flowSite{chunkSite: &chunkSite{site: &site{T: s.T, cl: n.Client()}}}
				require.EqualValues(s, 2*i, through.groupActivity("totals").Failing[0].Offset)
				require.Contains(s, through.healthNotices(), `group "totals" has failed`)
			}
			lost.Start()
			s.Settle()
			w.verdict.Store(new(client.Dead(errBadRecord)))
			require.Equal(s, []string{"good"}, w.take())
			require.Len(s, s.lettersOf("t", jobs.LetterFilter{}), i+1)
		}
	})
}

func TestAGroupsDeadLetterReturnsToThatGroupOnly(t *testing.T) {
	for _, nodes := range soak.Layouts(1, 3) {
		onFlowSite(t, nodes, client.Prefetch(1), func(s flowSite) {
			// A queue has the group's name, and gives up the same record.
			s.queues["t"] = ensuredQueue(s.T, s.cl, "t", "totals", client.Prefetch(1))
			own := []client.Header{{Name: "x-origin-group", Value: []byte("audit")}}
			s.enqueue("t", client.Message{Key: []byte("k"), Value: []byte("bad"), Headers: own})
			s.publishValues("t", "good")
			s.take("t", "bad", dying)
			w := s.workGroup("totals", "t", client.Dead(errBadRecord))
			defer w.stop()
			require.Equal(s, []string{"good"}, w.take())

			byOrigin := jobs.LetterFilter{Addresses: map[protocol.Address]bool{{Topic: "t"}: true}}
			require.Len(s, s.lettersOf("t", byOrigin), 2)
			require.Len(s, s.lettersOf("t", jobs.LetterFilter{Queue: "totals"}), 1)
			letters := s.lettersOf("t", jobs.LetterFilter{Group: "totals"})
			require.Len(s, letters, 1)
			require.Equal(s, "rejected: "+errBadRecord.Error(), letters[0].Why())
			require.EqualValues(s, 1, letters[0].Attempts)
			require.Equal(s, "k", string(letters[0].Record.Key))
			header, _ := letters[0].Record.Headers.Get("x-origin-group")
			require.Equal(s, "audit", string(header))

			// A member that repeats the record, as after a crash, makes no second letter.
			s.seekGroup("totals", "t", 0)
			require.Equal(s, []string{"good"}, w.take())
			require.Len(s, s.lettersOf("t", jobs.LetterFilter{Group: "totals"}), 1)

			// The copy dies too, and its letter goes back in a transaction.
			for _, atomic := range []bool{false, true} {
				stats, err := w.group.Redrive(s.Context(), client.RedriveOptions{Atomic: atomic})
				require.NoError(s, err)
				require.EqualValues(s, 1, stats.Redriven)
				if !atomic {
					require.Empty(s, w.take())
					w.verdict.Store(new(error))
				}
			}
			require.Equal(s, []string{"bad"}, w.take())
			require.Equal(s, []string{"bad", "good"}, s.values("t"))
			require.Equal(s, []string{"bad", "good"}, s.readAsGroup("t"))
			require.Zero(s, s.groupActivity("audit").Lag)
			require.Equal(s, []string{"good"}, s.drain("t"))
			s.queues["late"] = ensuredQueue(s.T, s.cl, "t", "late")
			require.Equal(s, []string{"bad", "good"}, s.drain("late"))
			require.Len(s, s.lettersOf("t", jobs.LetterFilter{}), 1, "the queue's letter stays")

			// Once its letter is gone, the original gets a new one.
			w.verdict.Store(new(client.Dead(errBadRecord)))
			s.seekGroup("totals", "t", 0)
			require.Equal(s, []string{"good"}, w.take())
			require.Len(s, s.lettersOf("t", jobs.LetterFilter{Group: "totals"}), 3, "with those of its two copies")
		})
	}
}

func TestAGroupsCopyReplacesNoCompactedValue(t *testing.T) {
	onFlowSite(t, 1, client.Prefetch(1), func(s flowSite) {
		_, err := s.cl.EnsureTopic(s.Context(), "kv", client.TopicCleanup(protocol.CleanupCompact))
		require.NoError(s, err)
		s.enqueue("kv", client.Message{Key: []byte("k"), Value: []byte("bad")})
		w := s.workGroup("audit", "kv", client.Dead(errBadRecord))
		require.Empty(s, w.take())
		w.stop()
		s.enqueue("kv", client.Message{Key: []byte("k"), Value: []byte("current")})
		_, err = w.group.Redrive(s.Context(), client.RedriveOptions{})
		require.NoError(s, err)
		s.enqueue("kv", client.Message{Key: []byte("end"), Value: []byte("last")})
		testenv.Sleep(time.Minute)
		started, err := s.cl.CompactTopic(s.Context(), "kv", 0)
		require.NoError(s, err)
		_, err = s.cl.AwaitCompaction(s.Context(), "kv", started, nil)
		require.NoError(s, err)
		require.Equal(s, []string{"current", "last"}, s.values("kv"))
		require.Equal(s, []string{"current", "bad", "last"}, s.readAsGroup("kv"))
	})
}

func TestTheRecordOfARecreatedTopicGetsALetterOfItsOwn(t *testing.T) {
	onFlowSite(t, 1, client.Prefetch(1), func(s flowSite) {
		for letters := 1; letters <= 2; letters++ {
			_, err := s.cl.EnsureTopic(s.Context(), "t")
			require.NoError(s, err)
			s.producer, err = s.cl.NewProducer()
			require.NoError(s, err)
			s.publishValues("t", "bad")
			w := s.workGroup("totals", "t", client.Dead(errBadRecord))
			require.Empty(s, w.take())
			w.stop()
			require.Len(s, s.lettersOf("t", jobs.LetterFilter{}), letters)
			byOrigin := jobs.LetterFilter{Addresses: map[protocol.Address]bool{{Topic: "t"}: true}}
			require.Len(s, s.lettersOf("t", byOrigin), 1, "not the letter of the earlier topic")
			require.NoError(s, s.cl.DeleteTopic(s.Context(), "t"))
		}
	})
}

func TestOnlyTheOwnerStoresALetterOfAVisibleRecord(t *testing.T) {
	onFlowSite(t, 1, client.Prefetch(1), func(s flowSite) {
		s.publishValues("a", "good")
		w := s.workGroup("totals", "a", nil)
		defer w.stop()
		w.take()
		positions, err := s.cl.Committed(s.Context(), "totals", "a")
		require.NoError(s, err)
		epoch := positions[0].Epoch
		for want, m := range map[protocol.Code]protocol.GroupDeadLetter{
			protocol.BadRequest:       {Group: "totals"},
			protocol.BadName:          {Epoch: epoch},
			protocol.Fenced:           {Group: "totals", Epoch: epoch + 1},
			protocol.OffsetOutOfRange: {Group: "totals", Epoch: epoch, Offset: 1},
			protocol.UnknownPartition: {Group: "totals", Epoch: epoch, Partition: 9},
		} {
			require.ErrorIs(s, raw.Of(s.cl).Ask(s.Context(), protocol.OpGroupDeadLetter, "a", &m, nil), want)
		}
	})
}

func TestARecordWithoutALetterDoesNotRepeatTheLettersAfterIt(t *testing.T) {
	onFlowSite(t, 1, client.Prefetch(1), func(s flowSite) {
		s.publishValues("t", "bad", "bad")
		w := s.workGroup("totals", "t", client.Dead(errBadRecord))
		defer w.stop()
		w.take()
		dropped, err := s.cl.DropDeadLetters(s.Context(), "t.dlq", nil, 1)
		require.NoError(s, err)
		require.EqualValues(s, 1, dropped)
		s.seekGroup("totals", "t", 0)
		w.take()
		require.Len(s, s.lettersOf("t", jobs.LetterFilter{}), 2)
	})
}

func TestALetterDoesNotBringBackADeletedRecord(t *testing.T) {
	onFlowSite(t, 1, client.Prefetch(1), func(s flowSite) {
		own := []client.Header{{Name: "name", Value: []byte("Ada")}}
		s.enqueue("t", client.Message{Key: []byte("k"), Value: []byte("secret"), Headers: own})
		s.publishValues("t", "good")
		w := s.workGroup("totals", "t", nil)
		defer w.stop()
		w.take()
		topic, err := s.Nodes[0].Broker.Topic("t")
		require.NoError(s, err)
		require.NoError(s, topic.Partitions()[0].Retention().HideBefore(s.Context(), 1, false))
		positions, err := s.cl.Committed(s.Context(), "totals", "t")
		require.NoError(s, err)
		m := protocol.GroupDeadLetter{Group: "totals", Epoch: positions[0].Epoch}
		require.NoError(s, raw.Of(s.cl).Ask(s.Context(), protocol.OpGroupDeadLetter, "t", &m, nil))
		letters := s.lettersOf("t", jobs.LetterFilter{})
		require.Len(s, letters, 1)
		require.Empty(s, letters[0].Record.Key)
		require.Empty(s, letters[0].Record.Headers)
		require.Empty(s, letters[0].Record.Value)
	})
}

func TestAGroupMakesNoLetterOfALetter(t *testing.T) {
	onFlowSite(t, 1, client.Prefetch(1), func(s flowSite) {
		s.publishValues("t", "bad")
		for _, topic := range []string{"t", "t.dlq"} {
			w := s.workGroup("of-"+topic, topic, client.Dead(errors.New(strings.Repeat("long ", 200))))
			defer w.stop()
			w.take()
		}
		_, err := s.cl.DescribeTopic(s.Context(), "t.dlq.dlq")
		require.ErrorIs(s, err, protocol.UnknownTopic)
		require.Contains(s, s.groupActivity("of-t.dlq").Failing[0].Error, "has no dead-letter topic")
		diagnosis := s.groupActivity("of-t.dlq").Diagnosis
		require.Contains(s, diagnosis, "has no dead-letter topic")
		require.NotContains(s, diagnosis, "client.Dead")
	})
}

// requireLetterStays redrives the only letter of t, and expects an error with that text.
func (s flowSite) requireLetterStays(why string) {
	stats, err := s.cl.Redrive(s.Context(), "t.dlq", client.RedriveOptions{})
	require.ErrorContains(s, err, why)
	require.ErrorContains(s, err, `"totals"`)
	require.ErrorContains(s, err, "--into t")
	require.EqualValues(s, 1, stats.Failed)
	require.Len(s, s.lettersOf("t", jobs.LetterFilter{}), 1)
}

// withGroupLetter runs a test after the group totals has made a letter in t, and its member has left.
func withGroupLetter(t *testing.T, test func(s flowSite)) {
	for _, nodes := range soak.Layouts(1, 3) {
		onFlowSite(t, nodes, client.Prefetch(1), func(s flowSite) {
			s.publishValues("t", "bad")
			w := s.workGroup("totals", "t", client.Dead(errBadRecord))
			w.take()
			w.stop()
			testenv.Sleep(time.Second)
			test(s)
		})
	}
}

func TestTheBrokerRefusesTheCopyForADeletedGroup(t *testing.T) {
	withGroupLetter(t, func(s flowSite) {
		_, err := s.cl.DeleteGroup(s.Context(), "totals")
		require.NoError(s, err)
		s.requireLetterStays("the group that gave up this record no longer reads its partition")
		_, err = s.cl.Redrive(s.Context(), "t.dlq", client.RedriveOptions{DryRun: true})
		require.ErrorIs(s, err, protocol.UnknownSubscription)
	})
}

func TestALetterStaysWhileAKafkaMemberWouldSkipItsCopy(t *testing.T) {
	withGroupLetter(t, func(s flowSite) {
		// The gateway joins for a Kafka member, and never subscribes in the group's name.
		join := protocol.GroupJoin{Member: 7, SessionMillis: 60_000, Topics: []string{"t"}}
		require.NoError(s, raw.Of(s.cl).Ask(s.Context(), protocol.OpGroupJoin, "totals", &join, nil))
		testenv.Sleep(5 * time.Second)
		s.requireLetterStays("Kafka member")

		testenv.Sleep(2 * time.Minute)
		s.requireLetterStays("Kafka member") // which has stopped

		w := s.workGroup("totals", "t", nil)
		defer w.stop()
		w.take()
		_, err := w.group.Redrive(s.Context(), client.RedriveOptions{})
		require.NoError(s, err)
		require.Equal(s, []string{"bad"}, w.take())
	})
}

func TestALetterWithoutALeaderDoesNotKeepStoppingOtherPartitions(t *testing.T) {
	onFlowSite(t, 3, client.Prefetch(1), func(s flowSite) {
		for _, topic := range []string{"u", "u.dlq"} {
			replicas := protocol.Setting{ID: protocol.SettingReplicas, Value: 3}
			if topic == "u.dlq" {
				replicas.Value = 1
			}
			settings := protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 2}, replicas}
			_, err := s.cl.CreateTopic(s.Context(), topic, settings, false)
			require.NoError(s, err)
		}
		s.Settle()
		lost := s.Leader("u.dlq", 0)
		lost.Kill()
		testenv.Sleep(30 * time.Second)
		w := s.workGroup("totals", "u", client.Dead(errBadRecord))
		defer w.stop()
		s.enqueue("u", client.Message{Partition: client.Partition(0), Value: []byte("bad")})
		w.take()
		for range 20 {
			s.enqueue("u", client.Message{Partition: client.Partition(1), Value: []byte("good")})
			require.Equal(s, []string{"good"}, w.takeAfter(time.Second))
		}
		require.Equal(s, protocol.FailingLetter, s.groupActivity("totals").Failing[0].Kind)

		lost.Start()
		testenv.Sleep(time.Minute)
		require.Empty(s, s.groupActivity("totals").Failing)
	})
}

func TestARedriveToAGroupNeedsOnlyThePartitionOfItsCopy(t *testing.T) {
	onFlowSite(t, 3, client.Prefetch(1), func(s flowSite) {
		for topic, replicas := range map[string]uint64{"u": 1, "u.dlq": 3} {
			settings := protocol.TopicSettings{
				{ID: protocol.SettingPartitions, Value: 3}, {ID: protocol.SettingReplicas, Value: replicas},
			}
			_, err := s.cl.CreateTopic(s.Context(), topic, settings, false)
			require.NoError(s, err)
		}
		s.Settle()
		s.enqueue("u", client.Message{Partition: client.Partition(0), Value: []byte("bad")})
		w := s.workGroup("totals", "u", client.Dead(errBadRecord))
		w.take()
		w.stop()
		require.NotSame(s, s.Leader("u", 0), s.Leader("u", 1))
		s.Leader("u", 1).Kill()
		testenv.Sleep(30 * time.Second)
		for _, dryRun := range []bool{true, false} {
			stats, err := s.cl.Redrive(s.Context(), "u.dlq", client.RedriveOptions{DryRun: dryRun})
			require.NoError(s, err)
			require.EqualValues(s, 1, stats.Redriven)
		}
	})
}

func TestALetterStaysWhileItsGroupHasClassicMembers(t *testing.T) {
	withGroupLetter(t, func(s flowSite) {
		joining := kafkawire.Joining{Type: "consumer", Session: time.Minute, Rebalance: time.Minute}
		joining.Topics, joining.Protocols = []string{"t"}, []kafkawire.Protocol{{Name: "own"}}
		join := kafkawire.GroupCall{Verb: kafkawire.Join, Caller: kafkawire.Caller{Member: 1}, Joining: &joining}
		request, err := json.Marshal(join)
		require.NoError(s, err)
		part := txn.Part{Total: uint32(len(request)), Data: request}
		require.NoError(s, raw.Of(s.cl).Ask(s.Context(), protocol.OpGroupCall, "totals", &part, &txn.Part{}))
		testenv.Sleep(5 * time.Second)
		s.requireLetterStays("the group has Kafka members")
	})
}

func TestAcceptingRemovedRecordsSkipsNoOther(t *testing.T) {
	onFlowSite(t, 1, client.Prefetch(1), func(s flowSite) {
		s.publishValues("a", "one", "two", "three")
		s.seekGroup("totals", "a", 1)
		_, err := s.cl.TrimTopic(s.Context(), "a", 0, protocol.End, false)
		require.NoError(s, err)
		s.publishValues("a", "bad")
		w := s.workGroup("totals", "a", errors.New("records were removed"))
		defer w.stop()
		require.Empty(s, w.take())
		require.EqualValues(s, 3, s.groupActivity("totals").Failing[0].SkipTo)
	})
}

func TestAFailingRecordShowsTheExceptionOfATraceback(t *testing.T) {
	onFlowSite(t, 1, client.Prefetch(1), func(s flowSite) {
		s.publishValues("a", "bad")
		frames := strings.Repeat("  File \"/srv/billing/totals.py\", line 12, in add\n    return rates[tenant]\n", 8)
		traceback := errors.New("Traceback (most recent call last):\n" + frames + "KeyError: 'ann'")
		w := s.workGroup("totals", "a", traceback)
		defer w.stop()
		require.Empty(s, w.take())
		require.Equal(s, "KeyError: 'ann'", s.groupActivity("totals").Failing[0].Error)
	})
}

func TestAGroupsLettersAreWrittenTogether(t *testing.T) {
	for _, nodes := range []int{1, 3} {
		onFlowSite(t, nodes, client.Prefetch(1), func(s flowSite) {
			large := strings.Repeat("x", 600<<10) // the letters take several appends
			s.publishValues("a", "1", "bad", large, "2", large, large)
			g, err := s.cl.JoinGroup("totals", []string{"a"})
			require.NoError(s, err)
			ctx, cancel := context.WithTimeout(s.Context(), 20*time.Second)
			defer cancel()
			var calls [][]int
			require.NoError(s, g.WorkMany(ctx, client.SetOptions{Size: 6}, client.Codec[int]{}.GroupHandler(
				func(_ context.Context, _ []*client.Record, values []int) error {
					calls = append(calls, values)
					return nil
				})))
			require.Equal(s, [][]int{{1, 2}}, calls)
			require.Len(s, s.lettersOf("a", jobs.LetterFilter{}), 4)

			positions, err := s.cl.Committed(s.Context(), "totals", "a")
			require.NoError(s, err)
			for _, items := range [][]protocol.GroupLetter{nil, {{Offset: 3}, {Offset: 0}}, {{Offset: 0}, {Offset: 0}}} {
				m := protocol.GroupDeadLetters{Group: "totals", Epoch: positions[0].Epoch, Items: items}
				require.ErrorIs(s, raw.Of(s.cl).Ask(s.Context(), protocol.OpGroupDeadLetters, "a", &m, nil), protocol.BadRequest)
			}
		})
	}
}
