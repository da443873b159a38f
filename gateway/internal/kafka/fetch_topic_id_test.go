package kafka

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/test/testenv"
)

// idOf returns the ID of a topic without the gateway learning it.
func (e *env) idOf(topic string) [16]byte {
	info, err := e.native.DescribeTopic(e.t.Context(), topic)
	require.NoError(e.t, err)
	return topicUUID(info.ID)
}

// fetchByID is fetchFrom for the topic with an ID.
func fetchByID(id [16]byte, offsets ...int64) *kmsg.FetchRequest {
	q := fetchFrom(offsets...)
	q.Version, q.Topics[0].Topic, q.Topics[0].TopicID = fetchByIDVersion, "", id
	return q
}

func TestFetchByIDAnswersEachTopicUnderItsID(t *testing.T) {
	for _, begin := range setups {
		testenv.Run(t, func(t *testing.T) {
			e := begin(t)
			e.createTopic("orders", 1)
			old := e.idOf("orders")
			e.publish(client.Message{}, client.Message{})
			s := e.socket()
			require.Len(t, s.fetch(fetchByID(old, 1)).Records, 1)
			require.NoError(t, e.native.DeleteTopic(t.Context(), "orders"))
			e.createTopic("orders", 1)
			e.publish(client.Message{Value: []byte("new")})

			current := e.idOf("orders")
			q := fetchByID(current, 0, 0)
			for _, id := range [][16]byte{old, {}, {1}} {
				q.Topics = append(q.Topics, fetchByID(id, 0).Topics...)
			}
			q.ForgottenTopics = []kmsg.FetchRequestForgottenTopic{{TopicID: current, Partitions: []int32{0}}} // only a session has any
			r := s.ask(q).(*kmsg.FetchResponse)
			require.Zero(t, r.SessionID)
			var errs []error
			for i, topic := range r.Topics {
				require.Equal(t, q.Topics[i].TopicID, topic.TopicID)
				for _, p := range topic.Partitions {
					errs = append(errs, kerr.ErrorForCode(p.ErrorCode))
				}
			}
			require.Equal(t, []error{nil, kerr.UnknownTopicOrPartition, kerr.UnknownTopicID, kerr.UnknownTopicID, kerr.UnknownTopicID}, errs)
			require.Contains(t, string(r.Topics[0].Partitions[0].RecordBatches), "new")

			q.SessionID, q.SessionEpoch = 7, 1
			require.Equal(t, kerr.FetchSessionIDNotFound.Code, s.ask(q).(*kmsg.FetchResponse).ErrorCode)
		})
	}
}

func TestFetchByIDNeverReadsALaterTopicOfTheSameName(t *testing.T) {
	for _, begin := range setups {
		testenv.Run(t, func(t *testing.T) {
			e := begin(t)
			e.createTopic("orders", 1)
			old, waiting := e.idOf("orders"), e.socket()
			poll := fetchByID(old, 0)
			poll.MaxWaitMillis = 10_000
			waiting.send(poll)
			synctest.Wait()
			require.NoError(t, e.native.DeleteTopic(t.Context(), "orders"))
			require.Equal(t, kerr.UnknownTopicID, waiting.fetched(poll)[0].Err)

			e.createTopic("orders", 1)
			e.publish(client.Message{})
			names := &e.gateways[0].topicNames
			for _, offset := range []int64{0, 1, 9} { // OFFSET_OUT_OF_RANGE would make the client reset its offset
				names.remember(old, "orders")
				s, q := e.socket(), fetchByID(old, offset, 0)
				s.send(q)
				for _, got := range s.fetched(q) {
					require.Equal(t, kerr.UnknownTopicID, got.Err)
					require.Empty(t, got.Records)
				}
			}
			require.Empty(t, names.find(old))
		})
	}
}

func TestFetchByIDSearchesForAnUnknownIDOnlyAfterAPause(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1)
		s, unknown := e.socket(), fetchByID([16]byte{1}, 0)
		require.Equal(t, kerr.UnknownTopicID, s.fetch(unknown).Err)
		e.broker.Fail("TOPIC_REPLICAS", 1, protocol.Timeout)
		require.Equal(t, kerr.UnknownTopicID, s.fetch(unknown).Err)
		testenv.Sleep(unknownIDPause)
		require.Equal(t, kerr.NotLeaderForPartition, s.fetch(unknown).Err, "a failed search does not show that the ID is unknown")
		require.Equal(t, kerr.UnknownTopicID, s.fetch(unknown).Err)
		require.NoError(t, s.fetch(fetchByID(e.idOf("orders"), 0)).Err, "another ID does not wait")
	})
}

func TestFetchByIDNeedsTheRightToRead(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startGuarded(t, false)
		e.publish(client.Message{Partition: client.Partition(0)})
		id := e.idOf("orders")
		ann := e.franz(withSCRAM("ann", annsPassword), kgo.SoftwareNameAndVersion(platformaticClient, "1.35.0"))
		fetch := func() error {
			r, err := ann.SeedBrokers()[0].Request(t.Context(), fetchByID(id, 0))
			require.NoError(t, err)
			require.EqualValues(t, fetchByIDVersion, r.GetVersion())
			p := r.(*kmsg.FetchResponse).Topics[0].Partitions[0]
			require.Equal(t, p.ErrorCode == 0, len(p.RecordBatches) > 0)
			return kerr.ErrorForCode(p.ErrorCode)
		}
		// A user who may not list the topic has its ID from Metadata.
		rule := access.Rule{Name: "ann", Pattern: "orders", Rights: access.RightsOf(protocol.RightDescribe), Deny: true}
		require.NoError(t, e.native.PutRule(t.Context(), rule))
		e.cluster.Settle()
		require.Equal(t, kerr.UnknownTopicID, fetch())
		_, err := ann.Request(t.Context(), &kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{{Topic: new("orders")}}})
		require.NoError(t, err)
		require.NoError(t, fetch())

		rule.Rights = access.RightsOf(protocol.RightRead, protocol.RightDescribe)
		require.NoError(t, e.native.PutRule(t.Context(), rule))
		e.cluster.Settle()
		for range 2 {
			require.Equal(t, kerr.TopicAuthorizationFailed, fetch())
		}
	})
}

func TestFetchByIDIsOfferedToClientsThatNeedIt(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		for _, c := range []struct {
			software, version   string
			byDefault, withFlag int16
		}{
			{"platformatic-kafka", "1.35.0", 13, 13},
			{"platformatic-kafka", "2.7.0", 13, 13},
			{"platformatic-kafka", "unknown", 13, 13},
			{"platformatic-kafka", "2.11.0", 12, 13},
			{"platformatic-kafka", "3.0.0", 12, 13},
			{javaClient, "4.4.0", 12, 13},
			{"librdkafka", "2.5.0", 12, 13},
			{"other", "1.0", 12, 13},
			{"kgo", "1.22.4", 12, 12},
		} {
			for flag, want := range map[bool]int16{false: c.byDefault, true: c.withFlag} {
				e.gateways[0].Server.config.FetchByID = flag
				q := &kmsg.ApiVersionsRequest{Version: 3, ClientSoftwareName: c.software, ClientSoftwareVersion: c.version}
				r := e.socket().ask(q).(*kmsg.ApiVersionsResponse)
				require.Contains(t, r.ApiKeys, kmsg.ApiVersionsResponseApiKey{ApiKey: kmsg.Fetch.Int16(), MinVersion: 4, MaxVersion: want}, "%v, flag %v", c, flag)
				synctest.Wait()
			}
		}
	})
}

func TestFranzGoUnderAnotherNameReadsATopicThatIsCreatedAgain(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1)
		e.publish(client.Message{Value: []byte("old")}, client.Message{Value: []byte("old")})
		consumer := e.franz(kgo.ConsumeTopics("orders"), kgo.SoftwareNameAndVersion("collector", "1"), kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()))
		poll(t, consumer, 2)

		require.NoError(t, e.native.DeleteTopic(t.Context(), "orders"))
		e.createTopic("orders", 1)
		e.publish(client.Message{Value: []byte("new")})
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		var records []*kgo.Record
		for len(records) == 0 && ctx.Err() == nil { // the deletion may be reported as an error first
			records = consumer.PollFetches(ctx).Records()
		}
		require.Equal(t, []string{"new"}, valuesOf(records))
	})
}
