package replica

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/broker/meta"
)

func TestAVoterThatIsDownMayBeSoundWhateverItAnnounced(t *testing.T) {
	n := &Node{cfg: Config{Damaged: func(meta.NodeID, meta.PartitionID) bool { return true }}}
	n.up.Store(&map[meta.NodeID]bool{2: true})
	w := &writer{g: &Group{n: n}, otherVoters: []meta.NodeID{2, 3}}
	all, sound := w.OtherCopies()
	require.Equal(t, 2, all)
	require.Equal(t, 1, sound)
}
