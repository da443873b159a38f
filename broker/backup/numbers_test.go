package backup

import (
	"bytes"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/backup/backupfile"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/sealed"
)

func TestArchiveWhoseLogWouldRunOutOfSegmentsIsRefused(t *testing.T) {
	whole := sound(t)
	for _, next := range []string{"4611686018427387905", "18446744073709551614", "18446744073709551615"} {
		list := pieces(t, whole)
		p := &list[at(t, list, "/MANIFEST")]
		body, version, err := sealed.Decode("MANIFEST", p.body, backupfile.KindOfManifest, backupfile.MaxManifest)
		require.NoError(t, err)
		changed := regexp.MustCompile(`"next_segment": ?[0-9]+`).ReplaceAll(body, []byte(`"next_segment": `+next))
		require.NotEqual(t, body, changed)
		p.body = sealed.Encode(backupfile.KindOfManifest, version, changed)
		refusedWith(t, "next_segment is "+next, packed(t, list, true))
	}
	require.Less(t, uint64(1)<<40, uint64(storage.MaxSegmentID))
}

func TestBackupDoesNotReplaceANamedPipe(t *testing.T) {
	b := brokertest.Start(t)
	cl := open(t, b.Addr())
	sent(t, cl, "orders", "one", "two")
	dir := t.TempDir()
	pipe := filepath.Join(dir, "pipe")
	require.NoError(t, syscall.Mkfifo(pipe, 0o600))
	read := make(chan []byte)
	go func() {
		f, err := os.Open(pipe)
		if err != nil {
			close(read)
			return
		}
		all, _ := io.ReadAll(f)
		f.Close()
		read <- all
	}()
	must(t, "backup", b.Dir(), pipe)
	info, err := os.Lstat(pipe)
	require.NoError(t, err)
	require.NotZero(t, info.Mode()&os.ModeNamedPipe)
	list, err := os.ReadDir(dir)
	require.NoError(t, err)
	require.Len(t, list, 1)
	archive := <-read
	restored := filepath.Join(dir, "restored")
	got := run(t.Context(), bytes.NewReader(archive), "restore", "-", restored)
	require.Zero(t, got.code, got.stderr)
	verified(t, restored)
	got = run(t.Context(), nil, "backup", b.Dir(), dir)
	require.NotZero(t, got.code)
	require.Contains(t, got.stderr, "is a directory; specify a file")
}
