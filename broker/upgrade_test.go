package broker

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestAHeldUpgradeKeepsTheReserveOfItsRelease(t *testing.T) {
	const automatic, fixed int64 = 0, 16 << 20
	for hold, want := range map[string]int64{"": automatic, "0.3.0": fixed, "0.6.0": fixed, "0.7.0": automatic} {
		require.Equal(t, want, reserveBytes(&Options{FS: vfs.NewMem(), UpgradeHold: hold}), "hold %q", hold)
	}
}
