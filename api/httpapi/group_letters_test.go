package httpapi_test

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestAGroupWithFewRightsReportsAndGivesUpARecord(t *testing.T) {
	runSecured(t, func(t *testing.T, s secured) {
		root := s.as("root", password)
		root.ok("POST /v1/topics/t/messages", "x")
		rights := map[string]protocol.Right{"member": protocol.RightRead, "watcher": protocol.RightDescribe}
		for user, right := range rights {
			_, err := s.admin.PutUser(t.Context(), user, access.UserChange{New: true, Password: new(password)})
			require.NoError(t, err)
			for on, name := range map[access.Resource]string{access.ResourceTopic: "t", access.ResourceGroup: "g"} {
				rule := access.Rule{Name: user, Resource: on, Pattern: name, Rights: access.RightsOf(right)}
				require.NoError(t, s.admin.PutRule(t.Context(), rule))
			}
		}
		g, err := s.broker.Client(client.User("member", password)).JoinGroup("g", []string{"t"})
		require.NoError(t, err)
		var givesUp atomic.Bool
		handler := func(context.Context, []*client.Record) error {
			if givesUp.Load() {
				return client.Dead(errors.New("given up"))
			}
			return errors.New("secret content")
		}
		ctx, stop := context.WithCancel(t.Context())
		var running sync.WaitGroup
		running.Go(func() { assert.NoError(t, g.Work(ctx, handler)) })
		defer running.Wait()
		defer stop()
		testenv.Sleep(5 * time.Second)

		for _, route := range []string{"GET /v1/groups/g/activity", "GET /v1/health"} {
			require.Contains(t, root.ok(route).body, "secret content")
			concealed := s.as("watcher", password).ok(route).body
			require.Contains(t, concealed, "t/0@0")
			require.NotContains(t, concealed, "secret content")
		}

		givesUp.Store(true)
		testenv.Sleep(10 * time.Second)
		require.Contains(t, root.ok("GET /v1/topics/t/dead-letters?group=g").body, `"group":"g"`)
		require.Contains(t, root.ok("GET /v1/topics/t/dead-letters/reasons").body, `"groups":["g"]`)
		root.ok("POST /v1/topics/t/dead-letters/redrive", `{"queue":"g"}`).has("moved", "0")
		root.ok("POST /v1/topics/t/dead-letters/redrive", `{"group":"g"}`).has("moved", "1")

		root.ok("POST /v1/topics/other.dlq/messages", "x")
		unlisted := root.ok("GET /v1/topics/other.dlq/dead-letters")
		require.Contains(t, unlisted.body, `"topics_without_queue":["other.dlq"]`)
	})
}
