package compat

import (
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestStoredRatesSnoozesAndResultsOpenWhole(t *testing.T) {
	eachArchiveWithRelease(t, "0.4.0", "jobs", func(t *testing.T, r Release, dir string) {
		data := filepath.Join(dir, "data")
		requireSound(t, data, standaloneFormat(r, 4))
		c := testenv.Start(t, brokertest.Options{Dir: data}).Client()
		info, err := c.DescribeSubscription(t.Context(), "mail", "q")
		require.NoError(t, err)
		require.EqualValues(t, 100*60*24, info.Spec.Settings.Get(protocol.SettingRate))
		q, err := c.Queue("mail", "q")
		require.NoError(t, err)
		for _, round := range []string{"0", "1"} {
			acked, err := q.Status(t.Context(), client.JobWithID("acked-"+round))
			require.NoError(t, err)
			require.Equal(t, "sent-"+round, acked.Result)
			snoozed, err := q.Status(t.Context(), client.JobWithID("snoozed-"+round))
			require.NoError(t, err)
			require.Zero(t, snoozed.Attempts)
			require.Empty(t, snoozed.Error)
			require.WithinDuration(t, time.Now().Add(time.Hour), snoozed.NextAttempt, time.Minute)
		}
	})
}
