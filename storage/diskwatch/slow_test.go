package diskwatch

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestOneFastFlushShowsThatADiskIsNotSlow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		delay := slowFlush
		d := New(vfs.Fault(vfs.NewMem(), func(vfs.Op) error {
			time.Sleep(delay)
			return nil
		}))
		f, err := d.Create("f")
		require.NoError(t, err)
		for range slowRun {
			require.False(t, d.Slow())
			require.NoError(t, f.Sync())
		}
		require.True(t, d.Slow())
		delay /= 2
		require.NoError(t, f.Sync())
		require.False(t, d.Slow())
	})
}
