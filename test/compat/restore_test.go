package compat

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/backup/backupfile"
	brokerserver "github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/cmd/millrace/backup"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

// restoreTopics restores each topic of an archive into a running broker, dead-letter topics first.
func restoreTopics(t *testing.T, archive, addr string, dial func(context.Context, string, string) (net.Conn, error), env ...string) {
	content, err := os.ReadFile(archive)
	require.NoError(t, err)
	var topics []string
	_, err = backupfile.Read(t.Context(), bytes.NewReader(content), func(p backupfile.Place, _ string, _ int64, _ io.Reader) error {
		if p.Kind == backupfile.KindTopic {
			topics = append(topics, p.Topic)
		}
		return nil
	})
	require.NoError(t, err)
	slices.Sort(topics)
	for _, topic := range slices.Backward(topics) {
		var out strings.Builder
		exit := cli.Run(t.Context(), []cli.Command{backup.RestoreTopic}, []string{"topics", "restore", topic, archive, "--addr", addr},
			cli.World{Env: env, Stdout: &out, Stderr: &out, Now: time.Now, Dialer: dial})
		require.Zero(t, exit, out.String())
	}
}

func TestBackupsOfTheReleaseRestoreIntoARunningBroker(t *testing.T) {
	soak.Exhaustive(t)
	for _, f := range append([]fixture{killed010}, backupFixtures...) {
		t.Run(f.name, func(t *testing.T) {
			dir := unpack(t, f.name)
			archive := filepath.Join(dir, "backup.tar")
			if f == killed010 { // that release's backup of the same directory
				archive = filepath.Join(unpack(t, "0.1.0/backup"), "backup.tar")
			}
			users, err := os.ReadFile(filepath.Join(dir, "data", guard.File))
			require.NoError(t, err)
			empty, password := t.TempDir(), filepath.Join(dir, "password")
			require.NoError(t, errors.Join(os.Mkdir(filepath.Join(empty, "data"), 0o700), os.WriteFile(filepath.Join(empty, "data", guard.File), users, 0o600),
				os.WriteFile(password, []byte("admin-fixture-password"), 0o600)))
			login := []string{"MILLRACE_USER=admin", "MILLRACE_PASSWORD_FILE=" + password}
			testenv.Run(t, func(t *testing.T) {
				afterStop(t, dir)
				b := openFixture(t, empty)
				restoreTopics(t, archive, b.Addr(), b.Dial, login...)
				c := b.Client(admin)
				f.requireWritten(t, c)
				f.requireUsable(t, c)
				f.requireTimers(t, b, c)
			})
			testenv.Run(t, func(t *testing.T) {
				afterStop(t, dir)
				c := clustertest.Start(t, clustertest.Options{Server: func(o *brokerserver.Options) { o.Auth = true },
					Prepare: func(disk vfs.FS) { require.NoError(t, sealed.WriteFile(disk, guard.File, users)) }})
				restoreTopics(t, archive, c.Nodes[0].Addr, c.Dial, login...)
				c.Nodes[0].Kill()
				c.Settle()
				f.requireWritten(t, c.Client(admin))
				f.requireUsable(t, c.Client(admin))
			})
		})
	}
}

func TestBackupWithKafkaDataRestoresIntoARunningCluster(t *testing.T) {
	eachArchive(t, "0.4.0", "kafka", func(t *testing.T, dir string) {
		c := clustertest.Start(t)
		restoreTopics(t, filepath.Join(dir, "data.tar"), c.Nodes[0].Addr, c.Dial)
		requireKafkaData(t, c.Client(), 0)
	})
}
