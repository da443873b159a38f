package server_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
	"github.com/millrace-mq/millrace/test/testenv"
)

func connectAnnouncing(t *testing.T, b *brokertest.Broker, features uint64) (p *peer, offered uint64) {
	p = dial(t, b.Addr())
	var reply protocol.HelloReply
	hello := protocol.Hello{MinVersion: 1, MaxVersion: 1, Features: features}
	require.NoError(t, reply.Decode(p.must(p.call(protocol.OpHello, 0, 0, "", &hello))))
	return p, reply.Features
}

func TestAClientWithoutFeaturesGetsEverySetting(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		spec := protocol.SubscriptionSpec{Name: "q", Match: "type=a", Settings: []protocol.Setting{{ID: protocol.SettingFair, Value: 1}}}
		want, err := b.Client().CreateSubscription(t.Context(), "t", spec, false)
		require.NoError(t, err)

		p, _ := connectAnnouncing(t, b, 0)
		reply := p.must(p.call(protocol.OpSubscriptionShow, 0, 0, "t", &protocol.SubscriptionName{Name: "q"}))
		var got protocol.SubscriptionInfo
		require.NoError(t, got.Decode(reply))
		require.Equal(t, want.Spec, got.Spec)
		require.Contains(t, string(reply), "t.dlq\x00type=a", "the filter is not tagged")
	})
}

func TestUnknownTaggedFieldsAreRefused(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		_, err := c.CreateSubscription(t.Context(), "t", protocol.SubscriptionSpec{Name: "q"}, false)
		require.NoError(t, err)
		for _, unknown := range [][]protocol.Setting{{{ID: 999}}, {{ID: 0x4002, Value: 1}, {ID: 0x4002, Value: 'a' << 56}}} {
			id := fmt.Sprint(" setting ", unknown[0].ID)
			_, err = c.CreateTopic(t.Context(), "new", unknown, false)
			require.ErrorContains(t, err, "unknown topic"+id)
			_, err = c.AlterTopic(t.Context(), "t", unknown)
			require.ErrorContains(t, err, "unknown topic"+id)
			for _, name := range []string{"q", "new"} {
				_, err = c.AlterSubscription(t.Context(), "t", protocol.SubscriptionSpec{Name: name, Settings: unknown})
				require.ErrorContains(t, err, "unknown queue"+id)
			}
		}
	})
}

func TestTaggedFiltersFitTheirPages(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		p, offered := connectAnnouncing(t, b, protocol.FeatureTaggedFields)
		require.NotZero(t, offered&protocol.FeatureTaggedFields)

		const queues = 16 // a page has room for 14 with the released form, but only for 12 with the tagged one
		longest := "type=" + strings.Repeat("a", 4091)
		for i := range queues {
			spec := settingrules.WithTaggedFilter(protocol.SubscriptionSpec{Name: fmt.Sprint("q", i), Match: longest})
			reply := p.must(p.call(protocol.OpSubscriptionCreate, 0, 0, "t", &spec))
			require.NotContains(t, string(reply), longest)
		}
		listed := 0
		for info, err := range b.Client().Subscriptions(t.Context(), "t") {
			require.NoError(t, err)
			require.Equal(t, longest, info.Spec.Match)
			require.NoError(t, info.Spec.Check())
			listed++
		}
		require.Equal(t, queues, listed)
	})
}
