package serve

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
)

func TestMountPointIsFoundThroughLinksAndMissingDirectories(t *testing.T) {
	link := filepath.Join(t.TempDir(), "link")
	require.NoError(t, os.Symlink("/proc/self", link))
	for _, path := range []string{"/proc", "/proc/missing/data", link, link + "/missing"} {
		require.Equal(t, "/proc", mountPointOf(path), path)
	}
	require.Equal(t, "/", mountPointOf("/missing"))
}

func TestStartNeedsTheVolumeOfTheLastStart(t *testing.T) {
	log := slog.New(slog.DiscardHandler)
	volume := t.TempDir()
	s := &config.Storage{DataDir: filepath.Join(volume, "data"), MountRecord: filepath.Join(t.TempDir(), "record")}
	require.NoError(t, requireVolume(s, log), "the first start")
	require.NoError(t, requireVolume(s, log), "the second start")
	recorded, err := readMountRecord(s.MountRecord)
	require.NoError(t, err)
	require.Equal(t, mountRecord{DataDir: s.DataDir, MountPoint: mountPointOf(volume)}, recorded)

	require.NoError(t, mountRecord{DataDir: s.DataDir, MountPoint: volume}.write(s.MountRecord))
	for range 2 {
		err = requireVolume(s, log)
		require.ErrorContains(t, err, volume+", which is not mounted")
		require.ErrorContains(t, err, "delete "+s.MountRecord)
		require.Equal(t, cli.ExitRuntime, cli.CodeOf(err), "systemd tries again")
	}

	s.DataDir = t.TempDir()
	require.NoError(t, requireVolume(s, log), "the operator has named another directory")

	require.NoError(t, os.WriteFile(s.MountRecord, []byte("{"), 0o600))
	require.ErrorContains(t, requireVolume(s, log), "delete "+s.MountRecord)

	s.MountRecord = filepath.Join(volume, "missing", "record")
	require.NoError(t, requireVolume(s, log), "the record cannot be written")
}
