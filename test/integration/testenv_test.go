package integration

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestDelayedMessageSurvivesAKillAndACutInVirtualTime(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := b.Client()
		p, err := c.NewProducer()
		require.NoError(t, err)
		due := time.Now().Add(time.Hour)
		_, err = p.Send(t.Context(), client.Message{Topic: "t", Value: []byte("later"), Delay: time.Hour})
		require.NoError(t, err)

		b.Restart(false)
		testenv.Sleep(time.Minute)
		b.DropConnections()

		var got []string
		for rec, err := range c.Read(t.Context(), "t", client.MaxRecords(1)) {
			require.NoError(t, err)
			got = append(got, string(rec.Value))
		}
		require.Equal(t, []string{"later"}, got)
		require.False(t, time.Now().Before(due))
	})
}
