package integration

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/protocol/settingrules"
	"github.com/millrace-mq/millrace/test/testenv"
)

// neglectedSite is a standalone broker whose topic t is left alone for long.
type neglectedSite struct {
	*site
	broker *brokertest.Broker
}

func onNeglectedSite(t *testing.T, topic []client.TopicOption, test func(s neglectedSite)) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		s := &site{T: t, cl: b.Client()}
		_, err := s.cl.EnsureTopic(t.Context(), "t", topic...)
		require.NoError(t, err)
		s.producer, err = s.cl.NewProducer()
		require.NoError(t, err)
		t.Cleanup(func() { _ = s.producer.Close(t.Context()) }) // every message is acknowledged
		test(neglectedSite{s, b})
	})
}

// passMonth lets more time pass than any default retention.
func (s neglectedSite) passMonth() {
	s.broker.Advance(30 * 24 * time.Hour)
	testenv.Sleep(2 * round)
}

// Guarantee: age alone removes no unfinished job or dead letter.
func TestUnfinishedJobsStayUntilTheyAreFinished(t *testing.T) {
	onNeglectedSite(t, nil, func(s neglectedSite) {
		q := s.queue()
		s.sendVersions(0, 2)
		s.passMonth()
		require.Equal(s, protocol.QueueCounts{Accepted: 2, Ready: 2}, s.counts())
		require.Equal(s, []string{"queue q holds back the retention of topic t"}, s.notices(s.cl))

		s.handle(q, 2, func(d *client.Delivery) error { return d.Ack(s.Context()) })
		s.passMonth()
		require.Empty(s, s.values("t"))
		require.Empty(s, s.notices(s.cl))
	})
}

// Guarantee: age alone removes no unfinished job or dead letter.
func TestDeadLettersStayUntilTheyAreDropped(t *testing.T) {
	onNeglectedSite(t, nil, func(s neglectedSite) {
		q := s.queue()
		s.sendVersions(0, 2)
		s.handle(q, 2, func(d *client.Delivery) error { return d.Dead(s.Context(), "bad") })
		testenv.Sleep(round)
		s.passMonth()
		require.Equal(s, []string{"0", "1"}, s.values("t.dlq"))
		require.Contains(s, s.notices(s.cl), "queue dead-letters holds back the retention of topic t.dlq")

		_, err := s.cl.DropDeadLetters(s.Context(), "t.dlq", nil, 0)
		require.NoError(s, err)
		testenv.Sleep(2 * round)
		require.Empty(s, s.values("t.dlq"), "a dropped letter has no outcome to keep")
	})
}

func TestJobsPastTheirTimeToLiveDoNotHoldRetention(t *testing.T) {
	onNeglectedSite(t, []client.TopicOption{client.TopicTTL(10 * 24 * time.Hour)}, func(s neglectedSite) {
		s.queue()
		s.sendVersions(0, 2)
		s.broker.Advance(30 * 24 * time.Hour) // one round of maintenance, and nobody looks at the queue
		require.Empty(s, s.values("t"))
	})
}

// Releases up to 0.9.0 store a queue that does not name retain in the same way, so this covers their queues too.
func TestWhichQueuesKeepUnfinishedJobs(t *testing.T) {
	on := protocol.SubscriptionSettings{{ID: protocol.SettingRetain, Value: 1}}
	off := protocol.SubscriptionSettings{{ID: protocol.SettingRetain, Value: 0}}
	for name, c := range map[string]struct {
		queue, mark   string
		named, listed protocol.SubscriptionSettings
	}{
		"native":                  {queue: "q"},
		"native with retain":      {queue: "q", named: on, listed: on}, // a rollback must find it
		"native without retain":   {queue: "q", named: off, listed: off},
		"joined by a share group": {queue: "q", mark: "true"},
		"share group":             {queue: "q", mark: "created", listed: off},
		"share group with retain": {queue: "q", mark: "created", named: on, listed: on},
		"SQS":                     {queue: jobwire.SQSSubscription, listed: off},
	} {
		t.Run(name, func(t *testing.T) {
			onNeglectedSite(t, nil, func(s neglectedSite) {
				_, err := s.cl.CreateSubscription(s.Context(), "t", protocol.SubscriptionSpec{Name: c.queue, Settings: c.named}, false)
				require.NoError(s, err)
				if c.mark != "" {
					mark := settingrules.LabelChange{Name: c.queue, Set: settingrules.Labels{settingrules.ShareGroup: c.mark}}
					require.NoError(s, raw.Of(s.cl).Ask(s.Context(), protocol.OpSubscriptionLabel, "t", &mark, nil))
				}
				other := protocol.SubscriptionSettings{{ID: protocol.SettingMaxAttempts, Value: 9}}
				info, err := s.cl.AlterSubscription(s.Context(), "t", protocol.SubscriptionSpec{Name: c.queue, Settings: other})
				require.NoError(s, err)
				var listed protocol.SubscriptionSettings
				for _, setting := range info.Spec.Settings {
					if setting.ID == protocol.SettingRetain {
						listed = append(listed, setting)
					}
				}
				require.Equal(s, c.listed, listed)

				s.sendVersions(0, 1)
				s.passMonth()
				require.Len(s, s.values("t"), int(listed.Get(protocol.SettingRetain)))
			})
		})
	}
}
