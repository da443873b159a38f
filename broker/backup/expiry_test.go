package backup

import (
	"bytes"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestARestoreThatWouldExpireAtOnceIsRefused(t *testing.T) {
	for name, id := range map[string]protocol.SettingID{"ttl": protocol.SettingTTL, "retention": protocol.SettingRetention} {
		testenv.Run(t, func(t *testing.T) {
			s := standaloneSite(t, nil)
			archive := s.deleted(1, protocol.Setting{ID: id, Value: 4000})
			offline := func(dir string, flags ...string) outcome {
				return run(t.Context(), bytes.NewReader(archive), append([]string{"restore", "-", dir}, flags...)...)
			}
			require.Zero(t, offline(t.TempDir()).code, "the backup is fresh")
			testenv.Sleep(5 * time.Second)

			dir := t.TempDir()
			for _, got := range []outcome{offline(dir), s.restore(archive, "orders")} {
				require.Equal(t, cli.ExitRuntime, got.code)
				require.Contains(t, got.stderr, "--set "+name)
			}
			require.NotZero(t, offline(dir, "--set", name+"=4500ms").code, "that is too short as well")

			// The refusals have left nothing in the way.
			require.Zero(t, offline(dir, "--set", name+"=0").code)
			s.restored(archive, "orders", "--set", name+"=0")
			require.Zero(t, offline(t.TempDir(), "--allow-expiry").code)
			s.restored(archive, "orders", "--as", "doomed", "--allow-expiry")
		})
	}
}

func TestTheUsualAgingOfABusyTopicIsRestored(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := standaloneSite(t, nil)
		_, err := s.cl.CreateTopic(t.Context(), "orders", protocol.TopicSettings{{ID: protocol.SettingRetention, Value: 10_000}}, false)
		require.NoError(t, err)
		for range 9 {
			sent(t, s.cl, "orders", "m")
			testenv.Sleep(time.Second)
		}
		archive := s.backUp()
		restore := func() outcome { return run(t.Context(), bytes.NewReader(archive), "restore", "-", t.TempDir()) }
		testenv.Sleep(3500 * time.Millisecond)
		got := restore()
		require.Zero(t, got.code)
		require.Contains(t, got.stdout+got.stderr, "3 of 9 records")
		testenv.Sleep(3 * time.Second)
		require.Contains(t, restore().stderr, "6 of 9 records")
	})
}

func TestARestoreIsRefusedIfTheTTLWouldExpireAnyJob(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := standaloneSite(t, nil)
		_, err := s.cl.CreateTopic(t.Context(), "orders", protocol.TopicSettings{{ID: protocol.SettingTTL, Value: 10_000}}, false)
		require.NoError(t, err)
		for range 9 {
			sent(t, s.cl, "orders", "m")
			testenv.Sleep(time.Second)
		}
		archive := s.backUp()
		testenv.Sleep(3500 * time.Millisecond)
		got := run(t.Context(), bytes.NewReader(archive), "restore", "-", t.TempDir())
		require.Equal(t, cli.ExitRuntime, got.code)
		require.Contains(t, got.stderr, "3 of 9 records")
	})
}
