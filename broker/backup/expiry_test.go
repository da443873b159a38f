package backup

import (
	"bytes"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestARestoreThatWouldExpireAtOnceIsRefused(t *testing.T) {
	for name, id := range map[string]protocol.SettingID{"ttl": protocol.SettingTTL, "retention": protocol.SettingRetention} {
		testenv.Run(t, func(t *testing.T) {
			s := standaloneSite(t, nil)
			made(t, s.cl, "orders", protocol.Setting{ID: id, Value: 4000})
			s.addQueue("orders", "w")
			sent(t, s.cl, "orders", "waits")
			archive := s.backUp()
			require.NoError(t, s.cl.DeleteTopic(t.Context(), "orders"))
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

func (s *site) addQueue(topic, name string) {
	_, err := s.cl.CreateSubscription(s.Context(), topic, protocol.SubscriptionSpec{Name: name}, false)
	require.NoError(s, err)
}

func TestOnlyAnUnfinishedJobThatWouldExpireRefusesARestore(t *testing.T) {
	onEachSite(t, func(s *site) {
		made(s.T, s.cl, "orders", partitions(1), protocol.Setting{ID: protocol.SettingTTL, Value: 60_000})
		s.addQueue("orders", "w")
		sent(s.T, s.cl, "orders", "finished")
		s.settle("orders", false)
		testenv.Sleep(20 * time.Second)
		sent(s.T, s.cl, "orders", "waits", "waits")
		testenv.Sleep(20 * time.Second)
		sent(s.T, s.cl, "orders", "young")
		archive := s.backUp()
		restores := func(as string) []outcome {
			return []outcome{run(s.Context(), bytes.NewReader(archive), "restore", "-", s.TempDir()), s.restore(archive, "orders", "--as", as)}
		}
		testenv.Sleep(25 * time.Second)
		for _, got := range restores("early") {
			require.Zero(s, got.code, got.stderr)
		}
		testenv.Sleep(20 * time.Second)
		for _, got := range restores("late") {
			require.Equal(s, cli.ExitRuntime, got.code)
			require.Contains(s, got.stderr, "ttl would expire 2 unfinished jobs")
		}
	})
}

func TestARestoreIsRefusedIfAMessageOfSQSWouldExpire(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := standaloneSite(t, nil)
		made(t, s.cl, "orders", protocol.Setting{ID: protocol.SettingRetention, Value: 60_000})
		s.addQueue("orders", "sqs")
		s.addQueue("orders", "billing")
		sent(t, s.cl, "orders", "old")
		testenv.Sleep(30 * time.Second)
		sent(t, s.cl, "orders", "new", "new", "new")
		archive := s.backUp()
		testenv.Sleep(40 * time.Second)
		got := run(t.Context(), bytes.NewReader(archive), "restore", "-", t.TempDir())
		require.Contains(t, got.stderr, "retention would expire 1 unfinished job")
		got = run(t.Context(), bytes.NewReader(archive), "restore", "-", t.TempDir(), "--set", "retention=1h")
		require.Zero(t, got.code, got.stderr)
	})
}

func TestFollowingTheAdviceForAnOldBackupShortensNoTopic(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := standaloneSite(t, nil)
		made(t, s.cl, "forever", protocol.Setting{ID: protocol.SettingRetention, Value: 0})
		made(t, s.cl, "long", protocol.Setting{ID: protocol.SettingRetention, Value: 3_600_000})
		made(t, s.cl, "short", protocol.Setting{ID: protocol.SettingRetention, Value: 4000})
		made(t, s.cl, "timed", protocol.Setting{ID: protocol.SettingTTL, Value: 4000})
		s.addQueue("timed", "w")
		sent(t, s.cl, "forever", "old")
		sent(t, s.cl, "long", "old")
		testenv.Sleep(time.Minute)
		sent(t, s.cl, "short", "new")
		sent(t, s.cl, "timed", "new")
		archive := s.backUp()
		testenv.Sleep(5 * time.Second)

		dir := t.TempDir()
		restore := func(flags ...string) outcome {
			return run(t.Context(), bytes.NewReader(archive), append([]string{"restore", "-", dir}, flags...)...)
		}
		require.Contains(t, restore().stderr, "--set retention=DURATION")
		require.Contains(t, restore("--set", "retention=30s").stderr, "--set ttl=DURATION")
		got := restore("--set", "retention=30s", "--set", "ttl=20s")
		require.Zero(t, got.code, got.stderr)
		require.Contains(t, got.stdout+got.stderr, "forever: it keeps its longer retention")
		require.Contains(t, got.stdout+got.stderr, "timed: its ttl was 4")

		tree, err := vfs.OS(dir)
		require.NoError(t, err)
		defer func() { require.NoError(t, tree.Close()) }()
		restored, err := broker.Open(broker.Options{FS: tree, Now: func() int64 { return time.Now().UnixNano() }})
		require.NoError(t, err)
		defer func() { require.NoError(t, restored.Close()) }()
		for name, want := range map[string]struct{ retention, ttl time.Duration }{
			"forever": {0, 0},
			"long":    {time.Hour, 0},
			"short":   {30 * time.Second, 0},
			"timed":   {7 * 24 * time.Hour, 20 * time.Second},
		} {
			topic, err := restored.Topic(name)
			require.NoError(t, err)
			require.Equal(t, want.retention, topic.Settings().Retention, name)
			require.Equal(t, want.ttl, topic.Settings().TTL, name)
		}
	})
}

func TestATopicIsNotRestoredWithAShorterLimitThatRemovesMessages(t *testing.T) {
	for limit, loss := range map[string]string{"retention": "1 of 4 records", "ttl": "1 unfinished job"} {
		testenv.Run(t, func(t *testing.T) {
			s := standaloneSite(t, nil)
			made(t, s.cl, "orders", protocol.Setting{ID: protocol.SettingRetention, Value: 0})
			s.addQueue("orders", "w")
			sent(t, s.cl, "orders", "old")
			testenv.Sleep(time.Minute)
			sent(t, s.cl, "orders", "new", "new", "new")
			archive := s.backUp()

			got := s.restore(archive, "orders", "--as", "copy", "--set", limit+"=30s")
			require.Equal(t, cli.ExitRuntime, got.code)
			require.Contains(t, got.stderr, loss)
			s.restored(archive, "orders", "--as", "copy", "--set", limit+"=30s", "--allow-expiry")
			s.restored(archive, "orders", "--as", "harmless", "--set", limit+"=1h")
		})
	}
}
