package repair

import (
	"errors"
	"math/rand/v2"
	"path"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv/disktest"
)

func TestRepairFlushesWhatItWrites(t *testing.T) {
	f, _ := fixture(t, protocol.Setting{ID: protocol.SettingArchive, Value: 1}, protocol.Setting{ID: protocol.SettingRetentionBytes, Value: 100 << 10})
	archived := f.disk(t)
	b := openBroker(t, archived, now)
	b.Tend(t.Context())
	require.NoError(t, b.Close())
	for name, damage := range map[string]func(files){
		"damaged segment":          func(f files) { f.flip(f.wal(0), 20000) },
		"missing segment":          func(f files) { delete(f, f.wal(0)) },
		"missing archived segment": func(f files) { delete(f, f.match("1/archive/*.wal")[0]) },
		"damaged archived segment": func(f files) { f.flip(f.match("1/archive/*.wal")[1], 100) },
		"damaged settings":         func(f files) { f.flip(f.match("TOPIC")[0], 100) },
	} {
		t.Run(name, func(t *testing.T) {
			f := snapshot(t, archived, ".")
			damage(f)
			disk, created := f.disk(t), ""
			p := planOf(t, vfs.Fault(disk, func(op vfs.Op) error {
				if op.Kind == vfs.OpCreate && strings.HasSuffix(op.Name, walSuffix+newSuffix) {
					created = op.Name
				}
				if created != "" && op.Kind == vfs.OpRename && path.Base(op.To) == "MANIFEST" { // it names the new segment
					for seed := range uint64(16) {
						_, err := disk.Crash(rand.New(rand.NewPCG(seed, 1))).Stat(created)
						require.NoError(t, err)
					}
				}
				return nil
			}))
			require.NotEmpty(t, p.steps)
			require.NoError(t, p.Apply(t.Context()))
			disktest.RequireDurable(t, disk, ".")
		})
	}
}

func TestQuarantinedFileIsDurable(t *testing.T) {
	disk := files{"moved": []byte("a"), "copied": []byte("b")}.disk(t)
	var flushed []string
	disk.OnSync(func(_, name string) { flushed = append(flushed, name) })
	require.NoError(t, setAside(disk, "moved"))
	require.Equal(t, []string{"quarantine", "."}, flushed[len(flushed)-2:], "the new name comes first")
	disktest.RequireDurable(t, disk, ".")
	require.NoError(t, copyAside(disk, "copied", "copy"))
	disktest.RequireDurable(t, disk, ".")
}

// The last segment of a killed broker may be only in the page cache when a repair seals it.
func TestSegmentThatARepairSealsIsFlushed(t *testing.T) {
	disk, s := vfs.NewMem(), &segment{}
	f, err := disk.Create(s.name(walSuffix))
	require.NoError(t, err)
	_, err = f.WriteAt([]byte("frames"), 0)
	require.NoError(t, errors.Join(err, f.Close(), disk.SyncDir(".")))
	require.NoError(t, s.flush(disk))
	disktest.RequireDurable(t, disk, ".")
}
