package storage

import (
	"encoding/binary"
	"math/rand/v2"
	"os"
	"path"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/ends"
	"github.com/millrace-mq/millrace/storage/index"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

var testScanPoint = path.Join(testDir, scanPointName)

func TestRecoveryBeginsAtTheScanPoint(t *testing.T) {
	o := newOldLog(t, "killed")
	for range 2 {
		l, _, read := o.open(t, o.disk)
		require.Less(t, read.Load(), int64(4*index.BlockBytes))
		require.Equal(t, o.want, readAll(t, l, 0, 1<<20))
		o.disk = kill(t, o.disk)
	}
}

func TestScanPointOfVersion1IsDecoded(t *testing.T) {
	fixture, err := os.ReadFile(path.Join(goldenDir, "SCANPOINT.v1"))
	require.NoError(t, err)
	body, _, err := sealed.Decode(scanPointName, fixture, scanPointKind, scanPointVersion)
	require.NoError(t, err)
	var old scanPoint
	n, err := binary.Decode(body, binary.BigEndian, &old)
	require.NoError(t, err)
	require.Len(t, body, n)
	require.Equal(t, scanPoint{Segment: 1, Entries: 2, Pos: 3, IndexSum: 4, Tail: [protocol.TailSize]byte{5}}, old)
}

// requireSameRecovery recovers a disk with and without its scan point, and compares the results.
func (o *oldLog) requireSameRecovery(t *testing.T, disk *vfs.Mem) (l *Log, shorter bool) {
	plain := kill(t, disk)
	require.NoError(t, ignoreMissing(plain.Remove(testScanPoint)))
	whole, want, _ := o.open(t, plain)
	l, got, _ := o.open(t, disk)
	require.Equal(t, []any{whole.Written(), whole.Newest(), want.TornBytes, want.Epoch, want.Reason},
		[]any{l.Written(), l.Newest(), got.TornBytes, got.Epoch, got.Reason})
	if a, b := whole.written.seg, l.written.seg; a != nil {
		require.Equal(t, a.firstTS, b.firstTS)
	}
	wantValues, wantDamage := around(t, whole, 0)
	values, damage := around(t, l, 0)
	require.Equal(t, wantValues, values)
	require.Equal(t, wantDamage, damage)
	require.Equal(t, whole.store.Stats().IndexRebuilds, l.store.Stats().IndexRebuilds)
	stop(whole.store)
	return l, got.ScannedBytes < want.ScannedBytes
}

func TestAScanPointNeverChangesWhatIsRecovered(t *testing.T) {
	o := newOldLog(t, "killed")
	info, err := o.disk.Stat(o.wal)
	require.NoError(t, err)
	for name, change := range map[string]func(*testing.T, *vfs.Mem){
		"torn point":    func(t *testing.T, disk *vfs.Mem) { flip(t, disk, testScanPoint, 55, 0) },
		"missing index": func(t *testing.T, disk *vfs.Mem) { require.NoError(t, disk.Remove(o.idx)) },
		"point of another segment": func(t *testing.T, disk *vfs.Mem) {
			body, _, err := sealed.Read(disk, testScanPoint, scanPointKind, scanPointVersion)
			require.NoError(t, err)
			body[0]++ // scanPoint.Segment
			require.NoError(t, sealed.Write(disk, testScanPoint, scanPointKind, scanPointVersion, body))
		},
		"short segment": func(t *testing.T, disk *vfs.Mem) {
			edit(t, disk, o.wal, func(f vfs.File) { require.NoError(t, f.Truncate(o.middle)) })
		},
		"damage across the first scanned frame": func(t *testing.T, disk *vfs.Mem) {
			for back := int64(30_000); back < 60_000; back += 4000 {
				flip(t, disk, o.wal, info.Size-back, 0)
			}
		},
		"invalid bytes that are not known to be committed": func(t *testing.T, disk *vfs.Mem) {
			require.NoError(t, disk.Remove(ends.Name))
			flip(t, disk, o.wal, o.middle+100, 0)
		},
		"other frames under the old index": func(t *testing.T, disk *vfs.Mem) {
			stale, err := sealed.ReadFile(disk, o.idx)
			require.NoError(t, err)
			l, _, _ := o.open(t, disk)
			require.NoError(t, l.TruncateFrom(oldMiddle+2))
			appendRun(t, l, runOf(t, oldMessages-oldMiddle, 1, 5000, 3))
			require.NoError(t, l.Sync(t.Context()))
			require.NoError(t, disk.Remove(o.idx))
			require.NoError(t, sealed.WriteFile(disk, o.idx, stale))
		},
	} {
		t.Run(name, func(t *testing.T) {
			disk := kill(t, o.disk)
			change(t, disk)
			_, shorter := o.requireSameRecovery(t, kill(t, disk))
			require.False(t, shorter)
		})
	}
}

func TestScanPointsLoseNothingAtAnyPowerLoss(t *testing.T) {
	images, shortened := 0, 0
	for seed := uint64(0); seed < 24; seed += uint64(soak.Step(12)) {
		rng := rand.New(rand.NewPCG(seed, 61))
		o := &oldLog{disk: vfs.NewMem(), clock: newClock()}
		var acknowledged uint64
		l, _, _ := o.open(t, vfs.Fault(o.disk, func(op vfs.Op) error {
			if op.Kind != vfs.OpSync || acknowledged == 0 {
				return nil
			}
			l, shorter := o.requireSameRecovery(t, o.disk.Crash(rng))
			require.GreaterOrEqual(t, l.Written().Index, acknowledged)
			require.Zero(t, l.Damaged())
			stop(l.store)
			images++
			if shorter {
				shortened++
			}
			return nil
		}))
		for step := range uint64(30) {
			appendRun(t, l, runOf(t, 1+rng.IntN(5), 1, 1+rng.IntN(8000), step))
			switch n := rng.IntN(16); {
			case n < 9:
				require.NoError(t, l.Sync(t.Context()))
				acknowledged = l.Durable().Index
			case n == 9:
				from := 1 + rng.Uint64N(l.Written().Index)
				acknowledged = min(acknowledged, from-1)
				require.NoError(t, l.TruncateFrom(from))
			case n == 10:
				require.NoError(t, l.Seal())
			}
			require.NoError(t, l.saveScanPoint())
		}
		acknowledged = 0
	}
	require.Greater(t, shortened, images/4)
	t.Logf("%d crash images, %d recovered from a scan point", images, shortened)
}
