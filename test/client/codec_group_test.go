package client_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestTypedGroupMakesADeadLetterOfAnUndecodableRecord(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		k := newKeyedTopic(t, testenv.Start(t).Client())
		for _, value := range []string{`{"Seats":0}`, `{"Seats":1}`, "{"} {
			k.put("a", value)
		}
		s := newOffsetStore()
		g := joinGroup(t, k.c, client.ResumeFrom(s.load))
		add := func(ctx context.Context, records []*client.Record, _ []seatPlan) error { return s.add(ctx, records) }
		w := startGroupWork(t, g, seatPlans.GroupHandler(add))
		s.requireCount(t, 2)
		require.NoError(t, w.stop())
		require.EqualValues(t, 3, s.next[storedKey(t, k.c)])

		var letters []string
		note := func(letter *client.Record) bool {
			letters = append(letters, string(letter.Value))
			return true
		}
		stats, err := g.Redrive(t.Context(), client.RedriveOptions{Filter: note})
		require.NoError(t, err)
		require.EqualValues(t, 1, stats.Redriven)
		require.Contains(t, letters, "{")
	})
}
