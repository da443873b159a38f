package client_test

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestSettingsOfANewerBrokerAreWrittenBackUnchanged(t *testing.T) {
	newer := []protocol.Setting{{ID: 999, Value: 5}, {ID: 0x4002, Value: 1}, {ID: 0x4002, Value: 'a' << 56}}
	topic := protocol.TopicInfo{Name: "t", Settings: newer}
	spec := protocol.SubscriptionSpec{Name: "q", Settings: newer, Match: "type=a"}
	tagged := settingrules.WithTaggedFilter(spec)

	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		done := make(chan struct{})
		go func() {
			defer close(done)
			writeBack(t, open(t, s.Addr()))
		}()
		conn := s.Greet()

		conn.Reply(conn.Request(protocol.OpTopicDescribe), &topic)
		for _, op := range []protocol.Opcode{protocol.OpTopicAlter, protocol.OpTopicCreate} {
			r := conn.Request(op)
			require.Equal(t, topic.Settings.AppendTo(nil), r.Payload)
			conn.Reply(r, &topic)
		}
		conn.Reply(conn.Request(protocol.OpSubscriptionShow), &protocol.SubscriptionInfo{Spec: tagged})
		r := conn.Request(protocol.OpSubscriptionCreate)
		require.Equal(t, tagged.AppendTo(nil), r.Payload)
		conn.Reply(r, &protocol.SubscriptionInfo{Spec: tagged})
		<-done
	})
}

func writeBack(t *testing.T, c *client.Client) {
	topic, err := c.DescribeTopic(t.Context(), "t")
	assert.NoError(t, err)
	_, err = c.AlterTopic(t.Context(), "t", topic.Settings)
	assert.NoError(t, err)
	_, err = c.CreateTopic(t.Context(), "copy", topic.Settings, false)
	assert.NoError(t, err)

	queue, err := c.DescribeSubscription(t.Context(), "t", "q")
	assert.NoError(t, err)
	assert.Equal(t, "type=a", queue.Spec.Match)
	assert.Zero(t, queue.Spec.Settings.Get(998))
	_, err = c.AlterSubscription(t.Context(), "t", queue.Spec)
	assert.NoError(t, err)
}
