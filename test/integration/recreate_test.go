package integration

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv"
)

// A letter names its source by topic name, partition, generation and offset. The search that follows a failover must
// not take a letter of the deleted topic for one of its successor.
func TestARecreatedTopicGetsItsOwnDeadLetters(t *testing.T) {
	onCluster(t, nil, func(s *site) {
		ctx := s.Context()
		_, err := s.cl.EnsureTopic(ctx, "rejects", client.TopicReplicas(1))
		require.NoError(s, err)
		target := s.Leader("rejects", 0)
		kill := func(value string, before func()) {
			s.Settle()
			s.Transfer("t", 0, s.Others(target)[0])
			next, stop := s.consume(s.queue(client.DeadLetters("rejects")))
			defer stop()
			s.send(client.Message{Value: []byte(value)})
			d := next()
			before()
			require.NoError(s, d.Dead(ctx, "no"))
		}
		kill("old", func() {})
		s.Await("the first letter", func() bool { return s.counts().Dead == 1 })
		require.NoError(s, s.cl.DeleteTopic(ctx, "t"))
		_, err = s.cl.EnsureTopic(ctx, "t")
		require.NoError(s, err)

		kill("new", target.Kill)
		testenv.Sleep(5 * time.Second)
		target.Start()
		s.Await("the second letter", func() bool { return s.counts().Dead == 1 })
		require.Equal(s, []string{"old", "new"}, s.values("rejects"))
	})
}
