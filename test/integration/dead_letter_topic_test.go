package integration

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

func TestADeadLetterTopicFollowsTheRetentionOfItsSource(t *testing.T) {
	const day = uint64(24 * time.Hour / time.Millisecond)
	for _, nodes := range soak.Layouts(1, 3) {
		onFlowSite(t, nodes, client.Prefetch(1), func(s flowSite) {
			s.queues["c"] = ensuredQueue(s.T, s.cl, "c", "q")
			s.enqueue("c", step("job"))
			s.take("c", "job", dying)
			afterSetting := func(topic string, days uint64) (ofLetters uint64) {
				_, err := s.cl.AlterTopic(s.Context(), topic, protocol.TopicSettings{{ID: protocol.SettingRetention, Value: days * day}})
				require.NoError(s, err)
				info, err := s.cl.DescribeTopic(s.Context(), "c.dlq")
				require.NoError(s, err)
				retention, _ := info.Settings.Get(protocol.SettingRetention)
				return retention / day
			}
			require.EqualValues(s, 180, afterSetting("c", 90))
			require.Zero(s, afterSetting("c", 0))
			require.EqualValues(s, 60, afterSetting("c", 30))
			require.EqualValues(s, 14, afterSetting("c", 1))
			require.EqualValues(s, 180, afterSetting("c", 90))

			s.queues["d"] = ensuredQueue(s.T, s.cl, "d", "q", client.DeadLetters("c.dlq"))
			s.enqueue("d", step("job"))
			s.take("d", "job", dying)
			require.EqualValues(s, 180, afterSetting("c", 1), "another topic needs its letters")
			require.EqualValues(s, 1, afterSetting("c.dlq", 1))
			require.EqualValues(s, 1, afterSetting("c", 365), "a user has chosen it")
		})
	}
}
