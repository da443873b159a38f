package commits

import (
	"encoding/hex"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

// floorFixture is the offsets of a checkpoint in which group g has the minimum 5 and the position 9.
const floorFixture = "00000002" + "000167" + "0000000000000005" + "00000000" + "000167" + "0000000000000009" + "00000000"

func restoredFloor(t *testing.T) *bench {
	body, err := hex.DecodeString(floorFixture)
	require.NoError(t, err)
	b := ready()
	b.BeginRestore(1)
	require.NoError(t, b.restoreOffsets(body))
	b.EndRestore()
	return b
}

func TestFloorFixture(t *testing.T) {
	b := restoredFloor(t)
	require.EqualValues(t, 9, b.State("g").Committed)
	offsets, _ := b.Snapshot()
	require.Equal(t, floorFixture, hex.EncodeToString(protocol.AppendGroupOffsets(nil, offsets)))
	b.start(0, "g", 0, 4)
	require.ErrorIs(t, b.told[0], protocol.OutOfSequence)
}

// A group without an owner keeps its epoch, so only these remove its minimum.
func TestSeekAndDeletionRemoveAFloor(t *testing.T) {
	for name, change := range map[string]func(*bench) error{
		"seek": func(b *bench) error {
			_, _, err := b.Own(&protocol.OwnerRecord{Group: "g"}, new(uint64(1)))
			return err
		},
		"deletion": func(b *bench) error {
			_, err := b.Forget("g")
			return err
		},
		"replayed seek": func(b *bench) error {
			b.BeginRestore(1)
			defer b.EndRestore()
			b.RestoreOffset(protocol.GroupOffset{Group: "g", Offset: 1})
			return nil
		},
	} {
		b := restoredFloor(t)
		require.NoError(t, change(b), name)
		b.start(0, "g", 0, 2)
		b.log.flush()
		require.Equal(t, map[int]error{0: nil}, b.told, name)
	}
}
