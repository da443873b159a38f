package server_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/diagnosis/health"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/protocol/rpc"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestSchedulePeekShowsContentOnlyToReaders(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		w := newDenyWorld(t)
		w.send(client.Message{Topic: "mine", Partition: client.Partition(0), Key: []byte("key"), Value: []byte("value"), Delay: time.Hour})
		peek := func(user string, rights ...protocol.Right) string {
			p := w.withToken(user, []access.Rule{on(access.ResourceTopic, "mine", rights...)})
			var page jobwire.DelayedPage
			require.NoError(t, page.Decode(p.must(p.call(protocol.OpSchedulePeek, 0, 0, "mine", &jobwire.DelayedPeek{}))))
			require.Len(t, page.Items, 1)
			return page.Items[0].Key + page.Items[0].Value
		}
		require.Empty(t, peek("observer", protocol.RightDescribe))
		require.Equal(t, "keyvalue", peek("reader", protocol.RightDescribe, protocol.RightRead))
	})
}

func TestPurgeOfDelayedMessagesNeedsTheRightToWrite(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		w := newDenyWorld(t)
		purge := &protocol.SubscriptionPurge{Name: "g"}
		p := w.withToken("worker", everythingBut(access.ResourceTopic, protocol.RightWrite))
		p.must(p.call(protocol.OpSubscriptionPurge, 0, 0, "pay", purge))
		refusal := p.refused(p.call(protocol.OpSubscriptionPurge, protocol.PurgeDelayed, 0, "pay", purge))
		require.Equal(t, protocol.Denied, refusal.Code)
		require.Contains(t, refusal.Detail, "the right write")

		p = w.withToken("writer", everythingBut(access.ResourceTopic, protocol.RightAlter, protocol.RightDelete))
		p.must(p.call(protocol.OpSubscriptionPurge, protocol.PurgeDelayed, 0, "pay", purge))
	})
}

func TestAPublisherCannotHideAMessageFromOtherReaders(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		w := newDenyWorld(t)
		_, err := w.root.CreateSubscription(t.Context(), "mine", protocol.SubscriptionSpec{Name: "q"}, true)
		require.NoError(t, err)
		publishToQueue := func(user string, rules ...access.Rule) *protocol.Error {
			p := w.withToken(user, append(rules, on(access.ResourceTopic, "mine", protocol.RightWrite)))
			handle := p.open("mine", 0).Handle
			var batch protocol.Batch
			batch.Prelude.RedriveOnlyFor("q")
			require.NoError(t, batch.Add(nil, []byte("x"), nil))
			r := run(protocol.LevelDurable, handle, 1, batch.Seal())
			protocol.HeaderOf(r).SetRunFlags(protocol.RunRedrive)
			p.write(r)
			_, refused := p.ack(handle)
			return refused
		}
		refused := publishToQueue("publisher")
		require.NotNil(t, refused)
		require.Equal(t, protocol.Denied, refused.Code)

		letters := on(access.ResourceGroup, client.DeadLetterSubscription, protocol.RightRead)
		refused = publishToQueue("stranger", letters, on(access.ResourceTopic, "pay.dlq", protocol.RightRead))
		require.NotNil(t, refused)
		require.Equal(t, protocol.Denied, refused.Code)
		require.Contains(t, refused.Detail, "mine.dlq")
		require.Nil(t, publishToQueue("operator", letters, on(access.ResourceTopic, "mine.dlq", protocol.RightRead)))

		_, err = w.root.AlterSubscription(t.Context(), "mine", protocol.SubscriptionSpec{Name: "q", DeadLetter: "failed"})
		require.NoError(t, err)
		require.Nil(t, publishToQueue("successor", letters, on(access.ResourceTopic, "failed", protocol.RightRead)))
		require.Nil(t, publishToQueue("owner", letters, on(access.ResourceTopic, "*", protocol.RightAlter)))
	})
}

func TestTheRightToRedriveToGroupsDoesNotCoverQueues(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		w := newDenyWorld(t)
		spec := protocol.SubscriptionSpec{Name: "q", DeadLetter: "failed"}
		_, err := w.root.CreateSubscription(t.Context(), "mine", spec, true)
		require.NoError(t, err)
		require.NoError(t, w.root.CommitGroup(t.Context(), "totals", "mine", map[uint32]uint64{0: 0}))
		frame := func(mark func(*protocol.Prelude, string), name string) []byte {
			var batch protocol.Batch
			mark(&batch.Prelude, name)
			require.NoError(t, batch.Add(nil, []byte("x"), nil))
			return batch.Seal()
		}
		redrive := func(user string, frames ...[]byte) *protocol.Error {
			p := w.withToken(user, []access.Rule{
				on(access.ResourceTopic, "mine", protocol.RightWrite),
				on(access.ResourceTopic, "mine.dlq", protocol.RightRead),
				on(access.ResourceGroup, client.DeadLetterSubscription, protocol.RightRead),
			})
			handle := p.open("mine", 0).Handle
			r := run(protocol.LevelDurable, handle, 1, slices.Concat(frames...))
			protocol.HeaderOf(r).SetRunFlags(protocol.RunRedrive)
			p.write(r)
			_, refused := p.ack(handle)
			return refused
		}
		toGroup := frame((*protocol.Prelude).RedriveToGroup, "totals")
		toQueue := frame((*protocol.Prelude).RedriveOnlyFor, "q")
		// The rights suffice, so the request gets as far as the partition, where no member of the group has read.
		require.Contains(t, redrive("group", toGroup).Detail, "last reader in the group")
		for _, refused := range []*protocol.Error{redrive("queue", toQueue), redrive("both", toGroup, toQueue)} {
			require.NotNil(t, refused)
			require.Equal(t, protocol.Denied, refused.Code)
		}
	})
}

func TestSchemaListOmitsTopicsThatTheUserMayNotDescribe(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		w := newDenyWorld(t)
		for _, topic := range []string{"mine", "pay"} {
			_, _, err := w.root.SetSchema(t.Context(), topic, []byte("true"), client.SchemaWarn)
			require.NoError(t, err)
		}
		w.user("app", 0, on(access.ResourceTopic, "mine", protocol.RightDescribe))
		var topics []string
		for schema, err := range w.login("app").Schemas(t.Context(), "") {
			require.NoError(t, err)
			topics = append(topics, schema.Topic)
		}
		require.Equal(t, []string{"mine"}, topics)
	})
}

func TestBacklogAndHoldsNameOnlyQueuesThatTheUserMayDescribe(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := startSecured(t)
		root := s.as("root")
		root.create("t", protocol.Setting{ID: protocol.SettingRetentionPolicy, Value: uint64(protocol.RetainInterest)},
			protocol.Setting{ID: protocol.SettingRetention, Value: 1000}, protocol.Setting{ID: protocol.SettingSegmentBytes, Value: 64 << 10},
			protocol.Setting{ID: protocol.SettingMaxBacklog, Value: 100})
		root.must(root.call(protocol.OpSubscriptionCreate, 0, 0, "t", &protocol.SubscriptionSpec{Name: "q"}))
		handle := root.open("t", 0).Handle
		for range 3 {
			root.publish(handle, protocol.LevelDurable, strings.Repeat("x", 40<<10))
		}
		s.Advance(time.Minute)
		names := func(p *peer) []string {
			var backlog protocol.Backlog
			require.NoError(t, backlog.Decode(p.must(p.call(protocol.OpTopicBacklog, 0, 0, "t", nil))))
			var info protocol.TopicInfo
			require.NoError(t, info.Decode(p.must(p.call(protocol.OpTopicDescribe, 0, 0, "t", nil))))
			require.Len(t, info.Holds, 1)
			var reply adminwire.HealthReply
			require.NoError(t, reply.Decode(p.must(p.call(protocol.OpHealth, 0, 0, health.NoticeCheck, &adminwire.Health{}))))
			notices := health.TakeWarnings(&reply)
			require.Len(t, notices, 1)
			holder, _, _ := strings.Cut(notices[0], " holds back the retention of topic t")
			return []string{backlog.Subscription, info.Holds[0].Subscription, holder}
		}
		require.Equal(t, []string{"q", "q", "queue q"}, names(s.as("root")))
		require.Equal(t, []string{"?", "", "a queue"}, names(s.withToken("app", everythingBut(access.ResourceGroup, protocol.RightDescribe))))
	})
}

func TestRevocationEndsLeasesThatOutliveTheirSubscription(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := startSecured(t)
		root := s.as("root")
		root.create("t")
		read := on(access.ResourceTopic, "t", protocol.RightRead)
		read.Name = "app"
		p := s.withToken("app", []access.Rule{read, on(access.ResourceGroup, "q", protocol.RightRead, protocol.RightCreate)})
		p.queueSubscribe(p.open("t", 0).Handle, 1, "q", 10)
		root.publish(root.open("t", 0).Handle, protocol.LevelTopic, "one", "two")
		ack := protocol.SettleItem{Verb: protocol.SettleAck, Lease: p.handout().grants[0].Lease, Records: 1}
		p.must(p.call(protocol.OpUnsubscribe, 0, 0, "", &protocol.Unsubscribe{Subscription: 1}))
		require.Empty(t, p.settle(1, ack))

		root.must(root.call(protocol.OpRuleChange, 0, 0, "", changeOf(access.Delete, read)))
		ack.Base++
		p.refused(p.call(protocol.OpSettle, 0, 0, "", &protocol.Settle{Subscription: 1, Items: []protocol.SettleItem{ack}}))
		require.EqualValues(t, 1, root.counts("t", "q").Acked)
	})
}

// The server refuses such a request before the gate sees it, so only PREFLIGHT shows the gate's own answer.
func TestGateDeniesReservedOpcodes(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		p := startSecured(t).withToken("app", nil)
		for _, o := range protocol.Opcodes {
			if o.Since == 0 {
				require.Equal(t, protocol.Denied, p.refused(p.call(protocol.OpPreflight, 0, 0, "", rpc.PreflightOf(o.Opcode, 0, nil))).Code, o.Name)
			}
		}
	})
}
