//go:build !skiplong

package cluster

import (
	"context"
	"encoding/json"
	"net"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/cluster/peer"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// startSeed returns the address of a node of release 0.10.0 that adds any node to a cluster at a level.
func startSeed(t *testing.T, level meta.Level) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	o := Options{Disk: vfs.NewMem(), Peer: l.Addr().String(), Build: peer.Build{Level: meta.BaseLevel}}
	o.complete()
	seed := peer.New(o.peer(1, 1))
	seed.OnJoin(func(context.Context, meta.NodeID, []byte) ([]byte, error) {
		return json.Marshal(bootstrapState{Cluster: 1, Replica: 2, Level: level, Reached: level, Genesis: meta.Genesis{Nodes: []meta.Node{{ID: 1}}}})
	})
	seed.Start(l)
	t.Cleanup(func() { seed.Close() })
	return o.Peer
}

func TestANodeThatJoinsAClusterBelowTheBaseLevelSaysThatItIsAMember(t *testing.T) {
	join := func(level meta.Level) (vfs.FS, error) {
		disk := vfs.NewMem()
		return disk, Join(t.Context(), Options{Disk: disk, Peer: "joining:1", Seeds: []string{startSeed(t, level)}})
	}
	_, err := join(meta.BaseLevel)
	require.NoError(t, err)

	disk, refusal := join(meta.BaseLevel - 1)
	require.ErrorIs(t, refusal, ErrOldCluster)
	self, f, err := readIdentity(disk)
	require.NoError(t, err)
	require.ErrorContains(t, refusal, "this node is now its member "+self.String()+": either start it with 0.10.0, or remove it")
	require.NotContains(t, refusal.Error(), "nothing has changed")
	require.Equal(t, meta.BaseLevel-1, f.Reached)
	_, _, err = sealed.Read(disk, clusterFile, clusterFileKind, clusterFileBaseVersion)
	require.NoError(t, err, "release 0.10.0 can read the directory")
}
