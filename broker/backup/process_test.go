package backup

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// killed starts the program, kills it once a file matches pattern, and returns the matches. Its standard input delivers
// input and stays open.
func killed(t *testing.T, input []byte, pattern string, args ...string) []string {
	t.Helper()
	cmd := exec.Command(system.Binary(t), args...)
	stdin, err := cmd.StdinPipe()
	require.NoError(t, err)
	p := system.Start(t, cmd)
	_, err = stdin.Write(input)
	require.NoError(t, err)
	var found []string
	require.Eventually(t, func() bool {
		found, err = filepath.Glob(pattern)
		require.NoError(t, err)
		return len(found) > 0
	}, patience, time.Millisecond)
	p.Kill()
	require.NotZero(t, p.Wait(t), "it was not killed in the middle")
	return found
}

// Guarantee: interruptions and pruning leave backups usable.
func TestKilledBackupOrRestoreLeavesTargetUnchanged(t *testing.T) {
	b := brokertest.Start(t)
	cl := open(t, b.Addr())
	p, err := cl.NewProducer()
	require.NoError(t, err)
	for range 200 {
		require.NoError(t, p.Async(client.Message{Topic: "a", Value: []byte(strings.Repeat("x", 100_000))}, nil))
	}
	require.NoError(t, p.Close(t.Context()))
	dir := t.TempDir()
	file, target := filepath.Join(dir, "a.tar"), filepath.Join(dir, "r")
	require.NoError(t, os.WriteFile(file, []byte("the one before"), 0o600))
	left := killed(t, nil, file+".*.unfinished", "backup", "--rate", "1MiB", b.Dir(), file)
	require.Len(t, left, 1)
	text, err := os.ReadFile(file)
	require.NoError(t, err)
	require.Equal(t, "the one before", string(text), "what was there is replaced by a whole one only")
	refused := run(t.Context(), nil, "restore", left[0], target)
	require.Equal(t, cli.ExitDamage, refused.code)
	require.NoDirExists(t, target)

	must(t, "backup", b.Dir(), file)
	whole, err := os.ReadFile(file)
	require.NoError(t, err)
	// With half of the backup file it cannot end, however late the kill comes.
	left = killed(t, whole[:len(whole)/2], filepath.Join(target, "restore-*.unfinished", "topics", "*", "0", "*.wal"), "restore", "-", target)
	entries, err := os.ReadDir(target)
	require.NoError(t, err)
	require.Len(t, entries, 1, "nothing but what is unfinished: %v", entries)
	got := run(t.Context(), nil, "restore", file, target)
	require.Equal(t, cli.ExitRuntime, got.code)
	require.Contains(t, got.stderr, "belongs to a restore that was interrupted")
	require.NoError(t, os.RemoveAll(filepath.Dir(filepath.Dir(filepath.Dir(filepath.Dir(left[0]))))))
	must(t, "restore", file, target)
	verified(t, target)
}

func TestInterruptedBackupRemovesItsFile(t *testing.T) {
	name := system.Binary(t)
	b := brokertest.Start(t)
	sent(t, open(t, b.Addr()), "a", strings.Repeat("x", 1<<20-100))
	dir := t.TempDir()
	cmd := exec.Command(name, "backup", "--rate", "10KiB", b.Dir(), filepath.Join(dir, "a.tar"))
	p := system.Start(t, cmd)
	require.Eventually(t, func() bool {
		found, err := os.ReadDir(dir)
		require.NoError(t, err)
		return len(found) > 0
	}, patience, time.Millisecond)
	p.Signal(t, os.Interrupt)
	require.NotZero(t, p.Wait(t))
	found, err := os.ReadDir(dir)
	require.NoError(t, err)
	require.Empty(t, found)
}
