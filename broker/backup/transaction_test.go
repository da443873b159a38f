package backup

import (
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// Guarantee: a committed transaction is completed.
func TestRestoredBrokerCompletesAPendingTransactionOnce(t *testing.T) {
	var blocked atomic.Bool
	b := brokertest.Start(t, brokertest.Options{Broker: func(o *broker.Options) {
		o.FS = vfs.Fault(o.FS, func(op vfs.Op) error {
			if blocked.Load() && strings.HasPrefix(op.Name, "topics/b.") && (op.Kind == vfs.OpWrite || op.Kind == vfs.OpWritev) {
				return syscall.ENOSPC
			}
			return nil
		})
	}})
	cl := open(t, b.Addr())
	made(t, cl, "a")
	made(t, cl, "b")
	p, err := cl.NewProducer()
	require.NoError(t, err)
	blocked.Store(true)
	require.NoError(t, p.SendAtomic(t.Context(), client.Message{Topic: "a", Value: []byte("1")}, client.Message{Topic: "b", Value: []byte("2")}))
	file, dir := filepath.Join(t.TempDir(), "b.tar"), t.TempDir()
	must(t, "backup", b.Dir(), file)
	blocked.Store(false)

	must(t, "restore", file, dir)
	must(t, "restore", "--topic", "a", "--as", "copy", file, dir)
	verified(t, dir)
	cl = open(t, brokertest.Start(t, brokertest.Options{Dir: dir}).Addr())
	require.Eventually(t, func() bool {
		stats, err := cl.Stats(t.Context())
		return err == nil && stats.Get("transactions_pending") == 0
	}, system.Patience, system.Poll)
	require.Equal(t, []string{"1"}, values(t, cl, "a"))
	require.Equal(t, []string{"2"}, values(t, cl, "b"), "the copy of the source relays nothing")
}
