package server_test

import (
	"fmt"
	"slices"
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

func settingIDs(list []protocol.Setting) (ids []int) {
	for _, s := range list {
		ids = append(ids, int(s.ID))
	}
	return ids
}

func idRange(first, last int) (ids []int) {
	for id := first; id <= last; id++ {
		ids = append(ids, id)
	}
	return ids
}

func TestEachReleasedFeatureShowsItsSettings(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := b.Client()
		_, err := c.CreateTopic(t.Context(), "t", protocol.TopicSettings{{ID: protocol.SettingMaxIDs, Value: 7}, {ID: protocol.SettingConvertKafka, Value: 1}}, false)
		require.NoError(t, err)
		queues := map[string][]int{"a": {268, 269, 270, 273, 274, 275, 276}, "b": {271, 272}} // latest excludes some of the others
		for name, ids := range queues {
			spec := protocol.SubscriptionSpec{Name: name, Match: "type=a"}
			for _, id := range ids {
				spec.Settings = append(spec.Settings, protocol.Setting{ID: protocol.SettingID(id), Value: 1})
			}
			_, err = c.CreateSubscription(t.Context(), "t", spec, false)
			require.NoError(t, err)
			require.NoError(t, c.PauseSubscription(t.Context(), "t", name))
			queues[name] = append(ids, 0x8000)
		}

		announced := map[uint64][]int{
			0:                               nil,
			protocol.FeatureIDs:             {18},
			protocol.FeaturePressure:        {0x8000},
			protocol.FeatureRate:            {268},
			protocol.FeatureJobControl:      idRange(269, 273),
			protocol.FeatureBackoffFreesKey: {274},
			protocol.FeatureInheritance:     {275, 276},
			protocol.FeatureFilters:         nil,
		}
		var all uint64
		var allIDs []int
		for feature, ids := range announced {
			all |= feature
			allIDs = append(allIDs, ids...)
		}
		announced[all] = allIDs

		for features, known := range announced {
			p, _ := connectAnnouncing(t, b, features)
			var topic protocol.TopicInfo
			require.NoError(t, topic.Decode(p.must(p.call(protocol.OpTopicDescribe, 0, 0, "t", nil))))
			want := idRange(1, 16)
			if slices.Contains(known, 18) {
				want = append(want, 18)
			}
			require.Equal(t, append(want, 19, 27, 29), settingIDs(topic.Settings), "changed ones are listed to all: %x", features)

			var defaults settingrules.TopicLabelReply
			require.NoError(t, defaults.Decode(p.must(p.call(protocol.OpTopicLabels, 0, 0, "t", nil))))
			require.Subset(t, settingIDs(defaults.Defaults), []int{18, 19})

			for name, has := range queues {
				shown := slices.DeleteFunc(slices.Clone(has), func(id int) bool { return !slices.Contains(known, id) })
				for op, later := range map[protocol.Opcode][]int{protocol.OpSubscriptionShow: shown, protocol.OpSubscriptionShowPartial: has} {
					reply := p.must(p.call(op, 0, 0, "t", &protocol.SubscriptionName{Name: name}))
					var queue protocol.SubscriptionInfo
					require.NoError(t, queue.Decode(reply))
					require.Equal(t, append(idRange(256, 267), later...), settingIDs(queue.Spec.Settings), "%s, %x", op, features)
					require.Equal(t, features&protocol.FeatureFilters != 0, strings.Contains(string(reply), "t.dlq\x00type=a"))
					require.Equal(t, reply, queue.AppendTo(nil), "nothing is tagged")
				}
			}
		}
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
