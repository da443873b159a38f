package kafka

import (
	"encoding/json"
	"iter"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
	"github.com/millrace-mq/millrace/protocol/settingrules"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/test/testenv"
)

// shareAdmin sends requests about the share group jobs to the first gateway.
type shareAdmin struct {
	*env
	client *kgo.Client
}

func (e *env) shareAdmin(options ...kgo.Opt) shareAdmin {
	return shareAdmin{e, e.franz(append(options, kgo.RecordPartitioner(kgo.ManualPartitioner()))...)}
}

func (a shareAdmin) ask(q kmsg.Request) kmsg.Response {
	r, err := a.client.SeedBrokers()[0].RetriableRequest(a.t.Context(), q)
	require.NoError(a.t, err)
	return r
}

func (a shareAdmin) beat(epoch int32, topics ...string) *kmsg.ShareGroupHeartbeatResponse {
	q := &kmsg.ShareGroupHeartbeatRequest{GroupID: "jobs", MemberID: "m", MemberEpoch: epoch, SubscribedTopicNames: topics}
	return a.ask(q).(*kmsg.ShareGroupHeartbeatResponse)
}

// visit joins and leaves.
func (a shareAdmin) visit(topics ...string) {
	require.Zero(a.t, a.beat(0, topics...).ErrorCode)
	require.Zero(a.t, a.beat(-1).ErrorCode)
}

func (a shareAdmin) describe() kmsg.ShareGroupDescribeResponseGroup {
	return a.ask(&kmsg.ShareGroupDescribeRequest{GroupIDs: []string{"jobs"}}).(*kmsg.ShareGroupDescribeResponse).Groups[0]
}

// configure sets NAME=VALUE, and deletes NAME.
func (a shareAdmin) configure(changes ...string) error {
	in := kmsg.IncrementalAlterConfigsRequestResource{ResourceType: kmsg.ConfigResourceTypeGroupConfig, ResourceName: "jobs"}
	for _, change := range changes {
		name, value, set := strings.Cut(change, "=")
		config := kmsg.IncrementalAlterConfigsRequestResourceConfig{Name: name, Value: &value}
		if !set {
			config.Op = kmsg.IncrementalAlterConfigOpDelete
		}
		in.Configs = append(in.Configs, config)
	}
	r := a.ask(&kmsg.IncrementalAlterConfigsRequest{Resources: []kmsg.IncrementalAlterConfigsRequestResource{in}})
	return kerr.ErrorForCode(r.(*kmsg.IncrementalAlterConfigsResponse).Resources[0].ErrorCode)
}

func (a shareAdmin) config(name string) string {
	q := &kmsg.DescribeConfigsRequest{Resources: []kmsg.DescribeConfigsRequestResource{
		{ResourceType: kmsg.ConfigResourceTypeGroupConfig, ResourceName: "jobs", ConfigNames: []string{name}}}}
	return *a.ask(q).(*kmsg.DescribeConfigsResponse).Resources[0].Configs[0].Value
}

func (a shareAdmin) configured() []kmsg.ListConfigResourcesResponseConfigResource {
	r := a.ask(&kmsg.ListConfigResourcesRequest{ResourceTypes: []int8{int8(kmsg.ConfigResourceTypeGroupConfig)}}).(*kmsg.ListConfigResourcesResponse)
	require.Zero(a.t, r.ErrorCode)
	return r.ConfigResources
}

// offsets returns the start and the lag of each partition.
func (a shareAdmin) offsets() (list [][2]int64) {
	q := &kmsg.DescribeShareGroupOffsetsRequest{Groups: []kmsg.DescribeShareGroupOffsetsRequestGroup{{GroupID: "jobs"}}}
	for _, t := range a.ask(q).(*kmsg.DescribeShareGroupOffsetsResponse).Groups[0].Topics {
		for _, p := range t.Partitions {
			list = append(list, [2]int64{p.StartOffset, p.Lag})
		}
	}
	return list
}

func (a shareAdmin) reset(partition int32, offset int64) error {
	q := &kmsg.AlterShareGroupOffsetsRequest{GroupID: "jobs", Topics: []kmsg.AlterShareGroupOffsetsRequestTopic{
		{Topic: "orders", Partitions: []kmsg.AlterShareGroupOffsetsRequestTopicPartition{{Partition: partition, StartOffset: offset}}}}}
	r := a.ask(q).(*kmsg.AlterShareGroupOffsetsResponse)
	if r.ErrorCode != 0 {
		return kerr.ErrorForCode(r.ErrorCode)
	}
	return kerr.ErrorForCode(r.Topics[0].Partitions[0].ErrorCode)
}

func (a shareAdmin) deleteOffsets(topic string) error {
	q := &kmsg.DeleteShareGroupOffsetsRequest{GroupID: "jobs", Topics: []kmsg.DeleteShareGroupOffsetsRequestTopic{{Topic: topic}}}
	r := a.ask(q).(*kmsg.DeleteShareGroupOffsetsResponse)
	if r.ErrorCode != 0 {
		return kerr.ErrorForCode(r.ErrorCode)
	}
	return kerr.ErrorForCode(r.Topics[0].ErrorCode)
}

func (a shareAdmin) delete() error {
	return kerr.ErrorForCode(a.ask(&kmsg.DeleteGroupsRequest{Groups: []string{"jobs"}}).(*kmsg.DeleteGroupsResponse).Groups[0].ErrorCode)
}

func (a shareAdmin) setting(id protocol.SettingID) uint64 {
	info, err := a.native.DescribeSubscription(a.t.Context(), "orders", "jobs")
	require.NoError(a.t, err)
	return info.Spec.Settings.Get(id)
}

// fill publishes one batch to a partition of orders.
func (a shareAdmin) fill(partition int32, n int) {
	var records []*kgo.Record
	for range n {
		records = append(records, &kgo.Record{Topic: "orders", Partition: partition, Value: []byte("v")})
	}
	require.NoError(a.t, a.client.ProduceSync(a.t.Context(), records...).FirstErr())
}

func TestShareMembersFollowTheirTopicsAndExpire(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		a := start(t).shareAdmin()
		a.createTopic("orders", 2)
		require.NoError(t, a.configure("share.session.timeout.ms=6000", "share.heartbeat.interval.ms=500"))
		require.Equal(t, kerr.InvalidRequest.Code, a.beat(0).ErrorCode)
		first := a.beat(0, "orders", "later")
		require.EqualValues(t, 500, first.HeartbeatIntervalMillis)
		require.Len(t, first.Assignment.TopicPartitions, 1)
		require.Equal(t, []int32{0, 1}, first.Assignment.TopicPartitions[0].Partitions)
		require.Nil(t, a.beat(first.MemberEpoch).Assignment)

		a.gateways[0].restart()
		a.createTopic("later", 1)
		second := a.beat(first.MemberEpoch)
		require.Len(t, second.Assignment.TopicPartitions, 2)
		require.Equal(t, second, a.beat(first.MemberEpoch), "after a lost response")
		require.Zero(t, a.beat(second.MemberEpoch).ErrorCode)
		require.Equal(t, kerr.FencedMemberEpoch.Code, a.beat(first.MemberEpoch).ErrorCode)
		require.Len(t, a.describe().Members[0].Assignment.TopicPartitions, 2)

		time.Sleep(6 * time.Second)
		require.Equal(t, "Empty", a.describe().GroupState)
		require.Equal(t, kerr.UnknownMemberID.Code, a.beat(second.MemberEpoch).ErrorCode)
	})
}

func TestShareConfigsSurviveAFailoverAndReachTheQueue(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		a := startCluster(t, 1).shareAdmin()
		a.createTopic("orders", 1)
		a.fill(0, 2)
		for _, bad := range []string{"nonsense=1", "share.auto.offset.reset=none", "share.delivery.count.limit=0", "share.heartbeat.interval.ms=45000"} {
			require.ErrorIs(t, a.configure("share.record.lock.duration.ms=20000", bad), kerr.InvalidConfig, bad)
		}
		require.Empty(t, a.configured())
		require.NoError(t, a.configure("share.auto.offset.reset=earliest", "share.delivery.count.limit=3"))
		a.failOver()
		require.Len(t, a.configured(), 1)
		a.visit("orders")
		require.Equal(t, [][2]int64{{0, 2}}, a.offsets())
		require.EqualValues(t, 3, a.setting(protocol.SettingMaxAttempts))

		own := protocol.SubscriptionSpec{Name: "jobs", Settings: protocol.SubscriptionSettings{{ID: protocol.SettingVisibility, Value: 777}}}
		_, err := a.native.AlterSubscription(t.Context(), "orders", own)
		require.NoError(t, err)
		require.NoError(t, a.configure("share.auto.offset.reset", "share.delivery.count.limit"))
		a.visit("orders")
		require.EqualValues(t, 5, a.setting(protocol.SettingMaxAttempts))
		require.EqualValues(t, 777, a.setting(protocol.SettingVisibility))
		require.Equal(t, "777", a.config("share.record.lock.duration.ms"))
		a.createTopic("other", 1)
		a.visit("other")
		require.Equal(t, "30000", a.config("share.record.lock.duration.ms"), "the queues differ")
		require.Empty(t, a.configured())
	})
}

func TestShareOffsetsAreResetAndDeletedOnlyWithoutMembers(t *testing.T) {
	check := func(t *testing.T, a shareAdmin) {
		a.createTopic("orders", 2)
		a.createTopic("other", 1)
		a.fill(0, 5)
		a.fill(1, 3)
		require.NoError(t, a.configure("share.delivery.count.limit=3"))
		a.beat(0, "orders", "other")
		for _, err := range []error{a.reset(0, 0), a.deleteOffsets("other"), a.delete()} {
			require.ErrorIs(t, err, kerr.NonEmptyGroup)
		}
		a.beat(-1)
		require.NoError(t, a.deleteOffsets("other"))
		require.ErrorIs(t, a.deleteOffsets("other"), kerr.UnknownTopicOrPartition)
		require.ErrorIs(t, a.reset(0, 6), kerr.OffsetOutOfRange)
		require.ErrorIs(t, a.reset(2, 0), kerr.UnknownTopicOrPartition)
		a.fill(1, 1)
		require.NoError(t, a.reset(0, 2))
		require.Equal(t, [][2]int64{{2, 3}, {3, 1}}, a.offsets())
		require.EqualValues(t, 3, a.setting(protocol.SettingMaxAttempts))
		a.deleteBefore(5)
		require.NoError(t, a.reset(0, 1))
		require.Equal(t, [2]int64{5, 0}, a.offsets()[0])
		require.NoError(t, a.delete())
		require.Equal(t, kerr.GroupIDNotFound.Code, a.describe().ErrorCode)

		_, err := a.native.CreateSubscription(t.Context(), "orders", protocol.SubscriptionSpec{Name: "jobs"}, false)
		require.NoError(t, err)
		require.ErrorIs(t, a.delete(), kerr.GroupIDNotFound, "no share consumer has used the queue")
	}
	testenv.Run(t, func(t *testing.T) { check(t, start(t).shareAdmin()) })
	testenv.Run(t, func(t *testing.T) { check(t, startCluster(t, 1).shareAdmin()) })
}

func TestShareAdministrationSparesTheQueueOfANativeWorker(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		a := start(t).shareAdmin()
		a.createTopic("orders", 1)
		a.visit("orders")
		a.fill(0, 1)
		worker, err := a.native.Queue("orders", "jobs")
		require.NoError(t, err)
		next, stop := iter.Pull2(worker.Deliveries(t.Context()))
		defer stop()
		_, err, _ = next()
		require.NoError(t, err)
		for _, err := range []error{a.reset(0, 1), a.deleteOffsets("orders"), a.delete()} {
			require.ErrorIs(t, err, kerr.NonEmptyGroup)
		}
	})
}

func TestShareAdministrationNeedsRights(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		g := startGuarded(t, false)
		g.createTopic("secret", 1)
		a := g.shareAdmin(withSCRAM("ann", annsPassword))
		grant := func(group string, rights ...protocol.Right) {
			require.NoError(t, g.native.PutRule(t.Context(), access.Rule{Name: "ann", Resource: access.ResourceGroup, Pattern: group, Rights: access.RightsOf(rights...)}))
			g.cluster.Settle()
		}
		call := func(verb kafkawire.Verb, q kafkawire.ShareRequest) error { // without the gateway's own checks
			encoded, err := json.Marshal(kafkawire.GroupCall{Verb: verb, Sharing: &q})
			require.NoError(t, err)
			part := &txn.Part{Total: uint32(len(encoded)), Data: encoded}
			return raw.Of(g.cluster.Client(client.User("ann", annsPassword))).Ask(t.Context(), protocol.OpGroupCall, "jobs", part, &txn.Part{})
		}
		require.Equal(t, kerr.GroupAuthorizationFailed.Code, a.beat(0, "orders").ErrorCode)
		require.Equal(t, kerr.GroupAuthorizationFailed.Code, a.describe().ErrorCode)
		require.Empty(t, a.configured())

		grant("jobs", protocol.RightRead, protocol.RightDescribe)
		require.ErrorIs(t, a.configure("share.delivery.count.limit=3"), kerr.GroupAuthorizationFailed)
		require.ErrorIs(t, call(kafkawire.ShareConfigure, kafkawire.ShareRequest{}), protocol.Denied)
		require.Equal(t, kerr.TopicAuthorizationFailed.Code, a.beat(0, "secret").ErrorCode)
		require.Equal(t, kerr.GroupAuthorizationFailed.Code, a.beat(0, "orders").ErrorCode, "the queue is missing")

		grant("jobs", protocol.RightRead, protocol.RightDescribe, protocol.RightCreate)
		require.NoError(t, a.configure("share.delivery.count.limit=3"))
		hidden, err := json.Marshal(kafkawire.GroupCall{Verb: kafkawire.ShareConfigure, Sharing: &kafkawire.ShareRequest{Set: settingrules.Labels{"a": "b"}}})
		require.NoError(t, err)
		require.NoError(t, raw.Of(g.native).Ask(t.Context(), protocol.OpGroupCall, "hidden", &txn.Part{Total: uint32(len(hidden)), Data: hidden}, &txn.Part{}))
		underscores := access.Rule{Name: "ann", Match: access.MatchPrefix, Pattern: "_", Rights: access.RightsOf(protocol.RightDescribe)}
		require.NoError(t, g.native.PutRule(t.Context(), underscores))
		g.cluster.Settle()
		_, err = g.cluster.Client(client.User("ann", annsPassword)).DescribeTopic(t.Context(), kafkawire.ConfigTopic)
		require.ErrorIs(t, err, protocol.Denied)
		require.Len(t, a.configured(), 1)
		forged := &settingrules.LabelChange{Name: "jobs", Set: settingrules.Labels{"a": "b"}}
		require.ErrorIs(t, raw.Of(g.native).Ask(t.Context(), protocol.OpSubscriptionLabel, kafkawire.ConfigTopic, forged, nil), protocol.BadRequest)
		g.allow("secret", protocol.RightRead)
		a.visit("orders", "secret")
		require.Len(t, a.offsets(), 3, "only those of orders")
		for _, err := range []error{a.reset(0, 0), a.deleteOffsets("orders"), a.delete()} {
			require.ErrorIs(t, err, kerr.GroupAuthorizationFailed)
		}
		require.ErrorIs(t, call(kafkawire.ShareReset, kafkawire.ShareRequest{Reset: kafkawire.QueueReset{Topic: "orders"}}), protocol.Denied)

		grant("jobs", protocol.RightRead, protocol.RightDescribe, protocol.RightCreate, protocol.RightDelete)
		require.ErrorIs(t, a.configure("share.delivery.count.limit=4"), kerr.TopicAuthorizationFailed)
		require.ErrorIs(t, a.delete(), kerr.TopicAuthorizationFailed)
		require.NoError(t, a.reset(0, 0))
		require.Contains(t, g.logged(), string(kafkawire.ShareConfigure))
	})
}

func TestShareOffsetResetReadsDurations(t *testing.T) {
	now := time.Unix(1e9, 0)
	got, err := parseOffsetReset("by_duration:P1DT2H3M4.5S", now)
	require.NoError(t, err)
	require.Equal(t, protocol.Since(now.Add(-26*time.Hour-184500*time.Millisecond)), got)
	got, err = parseOffsetReset("by_duration:P999999999D", now)
	require.NoError(t, err)
	require.Equal(t, protocol.Start, got)
	for _, bad := range []string{"", "P", "P1DT", "PT-1S", "P1M", "1h"} {
		_, err := parseOffsetReset("by_duration:"+bad, now)
		require.Error(t, err, bad)
	}
}

func TestShareResetRepeatsNothingInOtherPartitions(t *testing.T) {
	check := func(t *testing.T, a shareAdmin) {
		a.createTopic("orders", 2)
		a.fill(1, 2)
		a.visit("orders")
		a.fill(1, 3)
		worker, err := a.native.Queue("orders", "jobs")
		require.NoError(t, err)
		accept := func(offset uint64) {
			for d, err := range worker.Deliveries(t.Context()) {
				require.NoError(t, err)
				if d.Offset == offset {
					require.NoError(t, d.Ack(t.Context()))
					break
				}
			}
			time.Sleep(35 * time.Second) // the other locks expire
		}
		accept(3)
		require.ErrorIs(t, a.reset(0, 0), kerr.PolicyViolation)
		require.Equal(t, [][2]int64{{0, 0}, {2, 2}}, a.offsets())
		require.NoError(t, a.reset(1, 2))
		accept(2)
		require.NoError(t, a.reset(0, 0))
		require.Equal(t, [][2]int64{{0, 0}, {3, 2}}, a.offsets())
	}
	testenv.Run(t, func(t *testing.T) { check(t, start(t).shareAdmin()) })
	testenv.Run(t, func(t *testing.T) { check(t, startCluster(t, 1).shareAdmin()) })
}

func TestShareResetOfANewGroupSkipsNothingInOtherPartitions(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		a := start(t).shareAdmin()
		a.createTopic("orders", 2)
		a.fill(0, 5)
		a.fill(1, 3)
		require.NoError(t, a.reset(0, 2))
		require.Equal(t, [][2]int64{{2, 3}, {0, 3}}, a.offsets())
	})
}

func TestShareGroupKeepsItsIDFromConsumerGroups(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		a := start(t).shareAdmin()
		a.createTopic("orders", 1)
		a.visit("orders")
		commit := func() error {
			q := &kmsg.OffsetCommitRequest{Group: "jobs", Generation: -1, Topics: []kmsg.OffsetCommitRequestTopic{
				{Topic: "orders", Partitions: []kmsg.OffsetCommitRequestTopicPartition{{}}}}}
			return kerr.ErrorForCode(a.ask(q).(*kmsg.OffsetCommitResponse).Topics[0].Partitions[0].ErrorCode)
		}
		require.ErrorIs(t, commit(), kerr.GroupIDNotFound)
		join := &kmsg.JoinGroupRequest{Group: "jobs", SessionTimeoutMillis: 10_000, ProtocolType: "connect", Protocols: []kmsg.JoinGroupRequestProtocol{{Name: "a"}}}
		require.Equal(t, kerr.InconsistentGroupProtocol.Code, a.ask(join).(*kmsg.JoinGroupResponse).ErrorCode)
		beat := &heartbeat{Group: "jobs", MemberID: "m", SubscribedTopicNames: []string{"orders"}, Topics: []kmsg.ConsumerGroupHeartbeatRequestTopic{}}
		require.Equal(t, kerr.GroupIDNotFound.Code, a.ask(beat).(*kmsg.ConsumerGroupHeartbeatResponse).ErrorCode)

		native := &protocol.Commit{Group: "jobs", Items: []protocol.GroupStart{{}}}
		require.NoError(t, raw.Of(a.native).Ask(t.Context(), protocol.OpCommit, "orders", native,
			&protocol.SettleReply{}))
		require.NoError(t, commit(), "a native client has created the consumer group")
		require.Equal(t, kerr.MemberIDRequired.Code, a.ask(join).(*kmsg.JoinGroupResponse).ErrorCode)
	})
}

func TestShareConfigTopicIsHiddenFromClients(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		a := start(t).shareAdmin()
		require.NoError(t, a.configure("share.delivery.count.limit=3"))
		require.Empty(t, a.ask(&kmsg.MetadataRequest{}).(*kmsg.MetadataResponse).Topics)
		topics := &kmsg.ListConfigResourcesRequest{ResourceTypes: []int8{int8(kmsg.ConfigResourceTypeTopic)}}
		require.Empty(t, a.ask(topics).(*kmsg.ListConfigResourcesResponse).ConfigResources)
		a.ask(&kmsg.DeleteTopicsRequest{TimeoutMillis: 1000, Topics: []kmsg.DeleteTopicsRequestTopic{{Topic: new(kafkawire.ConfigTopic)}}})
		require.Equal(t, "3", a.config("share.delivery.count.limit"))
		_, err := a.connect().Probe(t.Context(), kafkawire.ConfigTopic, true) // as a native producer opens it
		require.ErrorIs(t, err, protocol.BadName)
		_, err = a.native.CreateSubscription(t.Context(), kafkawire.ConfigTopic, protocol.SubscriptionSpec{Name: "q"}, false)
		require.ErrorIs(t, err, protocol.BadName)
	})
}

func TestFeaturesAreAdvertised(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		r := start(t).shareAdmin().ask(&kmsg.ApiVersionsRequest{}).(*kmsg.ApiVersionsResponse)
		require.Zero(t, r.FinalizedFeaturesEpoch)
		require.Equal(t, []kmsg.ApiVersionsResponseFinalizedFeature{
			{Name: "metadata.version", MinVersionLevel: 25, MaxVersionLevel: 25},
			{Name: "share.version", MinVersionLevel: 1, MaxVersionLevel: 1},
			{Name: "transaction.version", MinVersionLevel: 2, MaxVersionLevel: 2},
		}, r.FinalizedFeatures)
	})
}

func TestShareResetDoesNotCountAbortedRecordsAsSettled(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		a := startCluster(t, 1).shareAdmin()
		a.createTopic("orders", 2)
		a.visit("orders")
		p := a.rawProducer("shop", implicit)
		for range 2 {
			p.write("aborted", "too")
			require.NoError(t, p.finish(false))
			p.sequence = 0 // of the next epoch
			testenv.Sleep(time.Second)
			a.fill(0, 1)
		}
		require.NoError(t, a.reset(1, 0))
		require.Equal(t, [][2]int64{{2, 2}, {0, 0}}, a.offsets())

		worker, err := a.native.Queue("orders", "jobs")
		require.NoError(t, err)
		_, err = worker.Cancel(t.Context(), client.JobAt(0, 5))
		require.NoError(t, err)
		require.ErrorIs(t, a.reset(1, 0), kerr.PolicyViolation)
	})
}

func TestShareLagIncludesRecordsBehindATransaction(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		g := startGuarded(t, false)
		g.createTopic("held", 1)
		queue, err := g.native.Queue("held", "jobs")
		require.NoError(t, err)
		_, err = queue.Ensure(t.Context())
		require.NoError(t, err)
		g.allowGroup("jobs")
		lagWith := func(rights ...protocol.Right) int64 {
			rule := access.Rule{Name: "ann", Resource: access.ResourceTopic, Pattern: "held", Rights: access.RightsOf(rights...)}
			require.NoError(t, g.native.PutRule(t.Context(), rule))
			testenv.Sleep(time.Second)
			asked := kmsg.DescribeShareGroupOffsetsRequestGroup{GroupID: "jobs",
				Topics: []kmsg.DescribeShareGroupOffsetsRequestGroupTopic{{Topic: "held", Partitions: []int32{0}}}}
			q := &kmsg.DescribeShareGroupOffsetsRequest{Groups: []kmsg.DescribeShareGroupOffsetsRequestGroup{asked}}
			group := g.shareAdmin(withSCRAM("ann", annsPassword)).ask(q).(*kmsg.DescribeShareGroupOffsetsResponse).Groups[0]
			require.Zero(t, group.ErrorCode)
			return group.Topics[0].Partitions[0].Lag
		}
		begin := func(id string) *client.Transaction {
			p, err := g.native.NewTransactionalProducer(t.Context(), id)
			require.NoError(t, err)
			tx, err := p.Begin(t.Context())
			require.NoError(t, err)
			_, err = tx.Send(t.Context(), client.Message{Topic: "held"})
			require.NoError(t, err)
			return tx
		}
		require.NoError(t, begin("before").Commit(t.Context()))
		open := begin("open")
		require.NoError(t, begin("aborted").Abort(t.Context()))
		require.NoError(t, begin("behind").Commit(t.Context()))
		require.EqualValues(t, 4, lagWith(protocol.RightDescribe))
		require.EqualValues(t, 3, lagWith(protocol.RightDescribe, protocol.RightRead))
		require.NoError(t, open.Abort(t.Context()))
		require.EqualValues(t, 2, lagWith(protocol.RightDescribe, protocol.RightRead))
	})
}
