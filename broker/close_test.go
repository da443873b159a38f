package broker

import (
	"context"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// keepBusy repeats every kind of request until the broker is closed.
func keepBusy(b *Broker, n uint64, entries func() []protocol.SettleItem) error {
	ctx := context.Background()
	for {
		tp, err := b.Obtain("t")
		if err != nil {
			return err
		}
		p, err := tp.Partition(0)
		if err != nil {
			return err
		}
		c, _, err := p.Consume(ctx, group("g"), partition.ConsumerOptions{Create: true, Consumer: n, Holder: "w", Wake: func() {}})
		if err != nil {
			return err
		}
		if _, _, err = c.Lease(2, nil); err == nil {
			_, err = c.Settle(entries(), new(protocol.SettleReply))
		}
		c.Close()
		if err == nil {
			err = p.Groups().Commit(ctx, "s", 0)
		}
		if err != nil {
			return err
		}
	}
}

// TestCloseAmidWorkIsTheEnd closes a broker that eight others use. Each of them is told, a second Close does
// nothing, and nothing of it touches the disk any more: a directory that is removed behind it stays removed.
func TestCloseAmidWorkIsTheEnd(t *testing.T) {
	for range 50 {
		dir := filepath.Join(t.TempDir(), "data")
		require.NoError(t, os.Mkdir(dir, 0o700))
		disk, err := vfs.OS(dir)
		require.NoError(t, err)
		var ops atomic.Int64
		b, err := Open(options(vfs.Fault(disk, func(vfs.Op) error { ops.Add(1); return nil })))
		require.NoError(t, err)
		p := obtain(t, b, "t")
		later := delayed(t, b.Now()+1, "due at once") // firing goes on by itself
		_, _, err = p.Schedule(later, true)
		require.NoError(t, err)
		var joined sync.WaitGroup
		var told [8]error
		for n := range told {
			joined.Go(func() {
				told[n] = keepBusy(b, uint64(n+1), func() []protocol.SettleItem {
					if _, err := p.Append(entry(t, "v"), n%2 == 0); err != nil {
						return nil
					}
					return []protocol.SettleItem{{Verb: protocol.SettleAck, Lease: 1, Records: 1}}
				})
			})
		}
		until(t, "they are at work", func() bool { return p.Log().Written().Offset > 20 })
		require.NoError(t, b.Close())
		after := ops.Load()
		require.NoError(t, os.RemoveAll(dir))
		require.NoError(t, b.Close())
		joined.Wait()
		for _, err := range told {
			require.Equal(t, protocol.ShuttingDown, code.Of(err).Code, "%v", err)
		}
		_, err = p.Append(entry(t, "v"), true)
		require.ErrorIs(t, err, code.ErrClosed)
		b.Tick()
		require.Equal(t, after, ops.Load(), "the disk is used behind the end")
		require.NoDirExists(t, dir)
	}
}

// An append that meets the closed log fails, and the queues cannot be rebuilt from that log any more.
func TestRebuildFromAClosedLogMeansShuttingDown(t *testing.T) {
	p := obtain(t, open(t, options(vfs.NewMem())), "t")
	c, _, err := p.Consume(t.Context(), group("g"), partition.ConsumerOptions{Create: true, Consumer: 1, Holder: "w", Wake: func() {}})
	require.NoError(t, err)
	defer c.Close()
	_, err = p.Append(entry(t, "v"), false)
	require.NoError(t, err)
	require.NoError(t, p.Log().Close())
	for range 2 {
		_, _, err = c.Lease(1, nil)
		require.Equal(t, protocol.ShuttingDown, code.Of(err).Code, "%v", err)
	}
}
