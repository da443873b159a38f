//go:build !skiplong

package cluster

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/peer"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

func TestStoredIPsAreDialedOnlyWhileTheyAreRecent(t *testing.T) {
	disk, err := vfs.OS(system.DependOnFixture(t, "testdata/peers")) // written at the start of virtual time
	require.NoError(t, err)
	defer disk.Close()
	synctest.Test(t, func(t *testing.T) {
		load := func() peer.IPs {
			o := Options{Disk: disk}
			o.complete()
			o.loadRecentIPs()
			return o.recent.All()
		}
		time.Sleep(peer.RecentLife - time.Second)
		require.Equal(t, peer.IPs{"mq1:7656": netip.MustParseAddr("10.0.0.1")}, load())
		time.Sleep(time.Second)
		require.Empty(t, load())
	})
}
