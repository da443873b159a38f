package main

import (
	"context"
	"errors"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv"
)

// failsInGroup runs a member of the group "my g" for some seconds, and calls meanwhile before it stops. The handler
// returns verdict for every call.
func (u *user) failsInGroup(verdict error, meanwhile func()) {
	g, err := u.broker.Client().JoinGroup("my g", []string{"t"})
	require.NoError(u, err)
	ctx, stop := context.WithCancel(u.Context())
	defer stop()
	ended := make(chan error, 1)
	go func() { ended <- g.Work(ctx, func(context.Context, []*client.Record) error { return verdict }) }()
	testenv.Sleep(5 * time.Second)
	meanwhile()
	stop()
	require.NoError(u, <-ended)
}

var groupAdvice = []adviceCase{
	{"skip the record with millrace groups seek", func(u *user) {
		u.run("produce t bad good")
		u.failsInGroup(errors.New("broken"), func() {
			require.Regexp(u, `t/0@0 +\d+ .* ago +broken`, u.run("groups show 'my g'"))
			u.try("groups show 'my g'")
		})
		u.confirms("groups seek")
		require.Equal(u, "good\n", u.run("consume t -g 'my g' --to end"))
	}},
	{"start a member of that group, or give the record to all readers", func(u *user) {
		u.run("produce t bad")
		u.failsInGroup(client.Dead(errors.New("broken")), func() {})
		require.Contains(u, u.run("dlq ls t --group 'my g'"), "group my g")
		require.Contains(u, u.run("dlq ls t -o json"), `"group":"my g"`)
		require.Regexp(u, `group +my g`, u.run("dlq show t/0@0"))
		u.run("groups rm 'my g' --yes")
		u.try("dlq redrive t --yes")
		u.run("consume t -g 'my g' --to end", "dlq redrive t --yes")
		require.Equal(u, "bad\n", u.run("consume t -g 'my g' --to end"))
		require.Equal(u, "bad\n", u.run("consume t --from start --to end"))
	}},
	{"count as dead letters only once it has their queue", func(u *user) {
		u.run("produce t event", "produce t.dlq aside")
		u.try("dlq ls t.dlq")
		u.follows("queues create")
		require.Contains(u, u.run("dlq ls t.dlq"), "t.dlq/0@0")
	}},
}
