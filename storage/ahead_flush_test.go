package storage

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/vfs"
)

// sink is a file that stores nothing.
type sink struct{ vfs.File }

func (sink) WriteAt(p []byte, _ int64) (int, error) { return len(p), nil }
func (sink) Allocate(_, _ int64) error              { return nil }
func (sink) StartWriteback(_, _ int64) error        { return nil }

func TestZerosAreWrittenOnlyWhereTheyPay(t *testing.T) {
	const total = 1 << 30
	const us = time.Microsecond
	var s aheadSpace // the loads follow each other in one file
	a := appendPattern{Limit: 1 << 40, Spare: 1 << 40, Durable: true}
	for _, load := range []struct {
		name        string
		flush       int64
		took, every time.Duration
		zeros       bool
	}{
		{"large flushes", 300_000, 500 * us, 900 * us, false},
		{"medium flushes on a fast disk", 110_000, 300 * us, 800 * us, true},
		{"medium flushes on a slow disk", 110_000, 1200 * us, 1500 * us, false},
		{"small flushes on a slow disk", 30_000, 1000 * us, 1000 * us, true},
		{"rare medium flushes", 110_000, 300 * us, 3000 * us, false},
		{"medium flushes far below any cap", 110_000, 2000 * us, 10_000 * us, true},
		{"smaller flushes of slow producers", 60_000, 300 * us, 2500 * us, true},
	} {
		var extra int64
		for range total / load.flush {
			a.Pos, a.Now = a.Pos+load.flush, a.Now+int64(load.every)
			pad, due := s.Reserve(a.Pos, load.flush)
			extra += int64(len(pad))
			if due {
				zeroed, err := s.Step(sink{}, a)
				require.NoError(t, err)
				extra += zeroed
			}
			s.Flushed(load.took)
		}
		if load.zeros {
			require.Greater(t, extra, int64(total/2), load.name)
		} else {
			require.Less(t, extra, int64(total/50), load.name)
		}
	}
}
