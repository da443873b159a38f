package serve

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/protocol/scram"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestFounderCreatesTheFirstAdminOnce(t *testing.T) {
	bo := &broker.Options{FS: vfs.NewMem(), Now: func() int64 { return 1 }, Log: slog.New(slog.DiscardHandler)}
	cfg := config.Default()
	admin := func() bool {
		g, err := guard.Open(bo.FS, bo.Now, bo.Log)
		require.NoError(t, err)
		return hasAdmin(g)
	}
	require.NoError(t, createFirstAdmin(cfg, bo), "auth = off needs no admin")

	cfg.Security.Auth = "on"
	require.ErrorContains(t, createFirstAdmin(cfg, bo), "set cluster.admin_password_file")
	file := filepath.Join(t.TempDir(), "password")
	cfg.Cluster.AdminPasswordFile = file
	require.ErrorIs(t, createFirstAdmin(cfg, bo), os.ErrNotExist)
	require.NoError(t, os.WriteFile(file, nil, 0o600))
	require.ErrorContains(t, createFirstAdmin(cfg, bo), "is empty")
	require.False(t, admin())

	require.NoError(t, os.WriteFile(file, []byte("s3cret\n"), 0o600))
	require.NoError(t, createFirstAdmin(cfg, bo))
	require.True(t, admin())
	require.NoError(t, os.Remove(file))
	require.NoError(t, createFirstAdmin(cfg, bo), "a repetition after a crash keeps the admin")
}

func TestFirstAdminHasSHA512Keys(t *testing.T) {
	cfg := config.Default()
	cfg.Cluster.AdminPasswordFile = writeSecret(t, "password", "s3cret\n")
	bo := &broker.Options{FS: vfs.NewMem(), Now: func() int64 { return 1 }, Log: slog.New(slog.DiscardHandler)}
	require.NoError(t, createFirstAdmin(cfg, bo))
	g, err := guard.Open(bo.FS, bo.Now, bo.Log)
	require.NoError(t, err)
	require.NotEmpty(t, g.Table().Users()[0].Keys(scram.Mechanism512).StoredKey)
}
