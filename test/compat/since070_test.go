package compat

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// What store_unexamined in make-data.sh stores. The last message is a match.
const backlogMessages = 2000

var backlogMatches = []string{"match-1#1", "match-2#1", "match-3#1", "match-4#1"}

// requireUnexamined requires that the only filter in a data directory has begun its backlog, and has not finished it.
func requireUnexamined(t *testing.T, data string) {
	var examined uint64
	for _, f := range storedFrames(t, data) {
		if f.Opcode() == protocol.ControlFilter {
			var r protocol.FilterRecord
			require.NoError(t, r.Decode(f.Body()))
			examined = max(examined, r.End())
		}
	}
	require.Positive(t, examined)
	require.Less(t, examined, uint64(backlogMessages))
}

// finishBacklog requires that the queue gets each match, and that its filter counts every other message once.
func finishBacklog(t *testing.T, c *client.Client) {
	require.Equal(t, backlogMatches, workOn(t, c, "backlog", "q", len(backlogMatches)))
	var q activity.Queue
	require.NoError(t, raw.Of(c).Ask(t.Context(), protocol.OpSubscriptionActivity, "backlog", &protocol.SubscriptionName{Name: "q"}, &q))
	require.Zero(t, q.Unexamined)
	require.EqualValues(t, backlogMessages-len(backlogMatches), q.Filtered)
}

func TestFiltersOfTheReleaseContinueTheirBacklog(t *testing.T) {
	t.Run("checkpoint", func(t *testing.T) {
		eachArchiveWithRelease(t, "0.7.0", "unexamined", func(t *testing.T, r Release, dir string) {
			stored, restored := filepath.Join(dir, "data"), restore(t, filepath.Join(dir, "data.tar"))
			requireSound(t, stored, formatsOf(r).node)
			requireSound(t, restored, restoredFormat)
			for _, data := range []string{stored, restored} {
				requireUnexamined(t, data)
				require.NotEmpty(t, glob(t, data, "topics", "backlog.*", "0", "*.state"))
				finishBacklog(t, testenv.Start(t, brokertest.Options{Dir: data}).Client())
			}
		})
	})
	t.Run("log", func(t *testing.T) {
		eachArchiveWithRelease(t, "0.7.0", "unexamined", func(t *testing.T, r Release, dir string) {
			member := filepath.Join(dir, "member")
			requireSound(t, member, memberFormat(r, 2))
			requireUnexamined(t, member)
			require.Empty(t, glob(t, member, "topics", "backlog.*", "0", "*.state"))
			c := clustertest.New(t, clustertest.Options{})
			c.NewNodeWith(member).Start()
			c.Settle()
			finishBacklog(t, c.Client())
		})
	})
}
