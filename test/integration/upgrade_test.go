package integration

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestAStandaloneBrokerHoldsAnUpgradeUntilItStartsWithoutTheHold(t *testing.T) {
	o := broker.Options{FS: vfs.NewMem(), Now: func() int64 { return 1 }, Upkeep: -1, UpgradeHold: "0.9.0"}
	_, err := broker.Open(o)
	require.ErrorContains(t, err, "only at release 0.10.0")
	for _, run := range []struct {
		name, hold string
		want       adminwire.UpgradeState
	}{
		{"first", "0.10.0", adminwire.UpgradeHeld},
		{"again", "0.10.0", adminwire.UpgradeHeld},
		{"released", "", adminwire.UpgradeComplete},
		{"too late", "0.10.0", adminwire.UpgradeComplete},
	} {
		o.UpgradeHold = run.hold
		b, err := broker.Open(o)
		require.NoError(t, err)
		in := b
		require.Equal(t, run.want, in.UpgradeState(), run.name)
		err = in.RequireLevel(meta.CurrentLevel)
		if run.want == adminwire.UpgradeHeld {
			require.ErrorContains(t, err, "held on this broker, and release 0.10.0")
		} else {
			require.NoError(t, err)
		}
		require.NoError(t, b.Close())
	}
}
