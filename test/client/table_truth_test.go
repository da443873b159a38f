package client_test

import (
	"context"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestTableWaitsForWhatWasAcknowledgedBehindAnOpenTransaction(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		k := newKeyedTopic(t, testenv.Start(t).Client(), client.TopicCleanup(protocol.CleanupCompact))
		k.put("ann", "free")
		importer, err := k.c.NewTransactionalProducer(t.Context(), "import")
		require.NoError(t, err)
		tx, err := importer.Begin(t.Context())
		require.NoError(t, err)
		_, err = tx.Send(t.Context(), client.Message{Topic: "t", Key: []byte("bob"), Value: []byte("free")})
		require.NoError(t, err)
		k.put("ann", "gold")

		brief, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		_, err = k.c.Table(brief, "t")
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorContains(t, err, "an open transaction holds back t/0")

		plans, err := k.c.Table(t.Context(), "t") // the transaction times out
		require.NoError(t, err)
		defer plans.Close()
		require.Equal(t, map[string][]byte{"ann": []byte("gold")}, maps.Collect(plans.All()))
	})
}

func TestTableDropsExpiredKeys(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		k := newKeyedTopic(t, testenv.Start(t).Client(), client.TopicCleanup(protocol.CleanupCompact))
		_, err := k.c.AlterTopic(t.Context(), "t", protocol.TopicSettings{{ID: protocol.SettingTTL, Value: uint64(time.Hour.Milliseconds())}})
		require.NoError(t, err)
		putBriefly := func(key string) { k.send(client.Message{Key: []byte(key), Value: []byte("v"), TTL: time.Minute}) }
		open := func() *client.Table[[]byte] {
			table, err := k.c.Table(t.Context(), "t")
			require.NoError(t, err)
			t.Cleanup(table.Close)
			return table
		}
		following := open()
		requireKeys := func(want ...string) {
			t.Helper()
			for _, table := range []*client.Table[[]byte]{following, open()} {
				require.Equal(t, want, slices.Sorted(maps.Keys(maps.Collect(table.All()))))
				require.Equal(t, len(want), table.Len())
				_, found := table.Get("shortened")
				require.Equal(t, slices.Contains(want, "shortened"), found)
			}
		}
		k.put("shortened", "v")
		putBriefly("shortened")
		k.put("plain", "v")
		putBriefly("renewed")
		k.put("renewed", "v")
		testenv.Sleep(59 * time.Second)
		requireKeys("plain", "renewed", "shortened")
		testenv.Sleep(2 * time.Second)
		requireKeys("plain", "renewed")
		testenv.Sleep(time.Hour)
		requireKeys()
	})
}
