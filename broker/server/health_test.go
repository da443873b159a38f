package server_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/test/testenv"
)

// withUnserved gives a broker a directory without settings for each name.
func withUnserved(t *testing.T, names ...string) func(*broker.Options) {
	return func(o *broker.Options) {
		for i, name := range names {
			require.NoError(t, o.FS.MkdirAll(catalog.Dir(name, uint64(i+1))))
		}
	}
}

func TestHealthPagesThroughManyTopicsAndNamesTen(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var names []string
		for i := range 700 {
			names = append(names, fmt.Sprintf("%s%03d", strings.Repeat("n", 190), i))
		}
		c := testenv.Start(t, brokertest.Options{Broker: withUnserved(t, names...)}).Client()
		var listed []string
		var problems []adminwire.HealthProblem
		ask, pages := adminwire.Health{}, 0
		for page := (adminwire.HealthReply{More: true}); page.More; pages++ {
			require.NoError(t, raw.Of(c).Ask(t.Context(), protocol.OpHealth, "", &ask, &page))
			problems = append(problems, page.Problems...)
			for _, item := range page.Topics {
				listed, ask.After = append(listed, item.Topic), item.Topic
			}
		}
		require.Greater(t, pages, 1)
		require.Equal(t, names, listed)
		require.Len(t, problems, 11)
		require.Equal(t, "690 more topics are not served", problems[10].Text)
	})
}

func TestHealthNamesOnlyTopicsThatTheUserMayDescribe(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var options server.Options
		s := startSecured(t, func(o *server.Options) { options = *o })
		s.Stop()
		s.Broker = testenv.Start(t, brokertest.Options{Broker: withUnserved(t, "open", "pay"),
			Server: func(o *server.Options) { o.Auth, o.Guard = true, options.Guard }})
		open := on(access.ResourceTopic, "open", protocol.RightDescribe)
		s.user("app", 0, open)
		s.user("monitor", 0, open, access.Rule{Resource: access.ResourceCluster, Rights: access.RightsOf(protocol.RightDescribe)})
		ask := func(user, topic string) (reply adminwire.HealthReply) {
			p := s.as(user)
			payload := p.must(p.call(protocol.OpHealth, 0, 0, "", &adminwire.Health{Topic: topic}))
			require.Equal(t, user == "root", strings.Contains(string(payload), "pay"))
			require.NoError(t, reply.Decode(payload))
			return reply
		}
		require.Len(t, ask("root", "").Topics, 2)
		require.Len(t, ask("app", "").Problems, 1)
		require.Equal(t, "1 more topic is not served", ask("monitor", "").Problems[1].Text)
		require.Empty(t, ask("monitor", "pay"))
	})
}
