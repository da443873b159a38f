package broker

import (
	"context"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/offset"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// TestRetentionKeepsWhatGroupsCommitted: the records that say how far groups are go with old
// segments, what they say stays.
func TestRetentionKeepsWhatGroupsCommitted(t *testing.T) {
	disk := vfs.NewMem()
	var c clock
	b := open(t, at(disk, &c))
	_, err := b.Create("t", protocol.TopicSettings{{ID: protocol.SettingRetention, Value: uint64(time.Hour / time.Millisecond)}})
	require.NoError(t, err)
	p := obtain(t, b, "t")
	publish(t, p, "a", "b")
	ctx := context.Background()
	require.NoError(t, p.Groups().Commit(ctx, "g", 2))
	index, _, err := p.Groups().Reposition(&protocol.OwnerRecord{Group: "h", Member: 3, Epoch: 4, Instance: "i"}, nil)
	require.NoError(t, err)
	require.NoError(t, p.PartLog().WaitDurable(ctx, index))
	for range 3 {
		c.ns.Add(2 * int64(time.Hour))
		b.Tend(ctx)
		publish(t, p, "c")
	}
	require.Positive(t, p.PartLog().Start(), "segments were removed")
	image := disk.Crash(rand.New(rand.NewPCG(1, 1)))
	b = open(t, at(image, &c))
	p = obtain(t, b, "t")
	require.Equal(t, uint64(2), p.Groups().State("g").Committed)
	require.Equal(t, offset.Owner{Member: 3, Epoch: 4, Instance: "i"}, p.Groups().State("h").Owner)
}
