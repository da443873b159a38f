//go:build !skiplong

package group

import (
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/test/testenv/clienttest"
)

// idler is a member whose loop does what the test says.
func idler(hold time.Duration) *Member {
	m := &Member{cfg: &Config{Group: "g", Hold: hold}, peer: &wire.Peer{Config: wire.Config{Log: slog.New(slog.DiscardHandler)}},
		wake: make(chan struct{}, 1), available: make(chan struct{}, 1), claims: map[topicPartition]*claim{}, bySub: map[uint32]*claim{}}
	c := &claim{m: m, topic: "t"}
	m.claims[topicPartition{"t", 0}] = c
	m.order = []*claim{c}
	return m
}

// look watches the member at seconds, while the loop does something before each.
func look(m *Member, do func(), seconds ...int64) {
	for _, s := range seconds {
		do()
		m.checkStuck(s * int64(time.Second))
	}
}

func TestGroupMaxHoldDetectsStuckLoop(t *testing.T) {
	m := idler(10 * time.Second)
	look(m, func() {}, 1, 50, 100)
	require.NoError(t, m.err, "it waits for a batch")
	m.busy.Store(true)
	look(m, m.noteStep, 101, 150, 200)
	require.NoError(t, m.err, "it takes records, however slowly")
	look(m, func() {}, 205, 210)
	require.NoError(t, m.err)
	require.Equal(t, held, m.order[0].phase)
	look(m, func() {}, 211)
	require.ErrorIs(t, m.err, ErrStuck)
	require.True(t, m.leaving)
	require.Equal(t, revoking, m.order[0].phase)

	m = idler(10 * time.Second)
	m.busy.Store(true)
	look(m, func() {}, 1, 9)
	m.busy.Store(false)
	look(m, func() {}, 50)
	m.busy.Store(true) // the next one
	look(m, func() {}, 55)
	require.NoError(t, m.err, "each batch has its time")
	m = idler(0)
	m.busy.Store(true)
	look(m, func() {}, 1, 1e9)
	require.NoError(t, m.err, "0 is no bound")
}

func TestGroupMaxHoldCountsEachRecordAsProgress(t *testing.T) {
	m := idler(time.Second)
	frame := clienttest.Stored(0, "a", "b", "c")
	b := &Batch{claim: m.order[0], parts: []part{{data: frame}}}
	b.end.Store(3)
	for range b.Records() {
		break
	}
	require.True(t, m.stepped.Swap(false))
	n := 0
	for range b.Records() {
		require.True(t, m.stepped.Swap(false))
		n++
	}
	require.Equal(t, 3, n)
}
