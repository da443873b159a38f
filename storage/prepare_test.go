package storage

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestPreparationWithoutAnAppendSurvivesPowerLoss(t *testing.T) {
	c, disk, options := newClock(), vfs.NewMem(), LogOptions{Durable: true, SegmentBytes: 64 << 10}
	_, l, _ := testLog(t, disk, c, options)
	growth := Growth{Bytes: 64 << 10, Records: 1}
	for _, messages := range []int{0, 3} { // a new log, then a full segment
		durably(t, l, messages)
		require.True(t, l.NeedsPreparation(growth, c.now()))
		require.NoError(t, l.Prepare(growth))
		require.False(t, l.NeedsPreparation(growth, c.now()))
		for seed := range uint64(4) {
			_, recovered, _ := testLog(t, disk.Crash(rand.New(rand.NewPCG(seed, 1))), c, options)
			durably(t, recovered, 1)
			require.Len(t, readAll(t, recovered, 0, 1<<20), messages+1)
		}
	}
	require.NoError(t, l.Close())
	require.ErrorIs(t, l.Prepare(growth), ErrClosed)
}

func TestBurstEndsSoon(t *testing.T) {
	for name, test := range map[string]struct{ took, step time.Duration }{
		"slow flush":     {10 * time.Millisecond, 51 * time.Millisecond},
		"hung flush":     {time.Minute, maxBurst},
		"clock set back": {10 * time.Millisecond, -time.Hour},
	} {
		t.Run(name, func(t *testing.T) {
			c := newClock()
			_, l, _ := testLog(t, vfs.NewMem(), c, LogOptions{})
			l.prepared(c.now() - int64(test.took))
			require.True(t, l.inBurst())
			c.ns.Add(int64(test.step))
			require.False(t, l.inBurst())
		})
	}
}
