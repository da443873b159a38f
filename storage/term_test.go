package storage

import (
	"context"
	"encoding/json"
	"path"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestTermSurvivesReopening(t *testing.T) {
	// closeWithoutTerm closes the log and leaves a manifest that does not name the term.
	closeWithoutTerm := func(t *testing.T, l *Log) {
		require.NoError(t, l.Close())
		l.manifest.Term = 0
		body, err := json.Marshal(l.manifest)
		require.NoError(t, err)
		require.NoError(t, sealed.Write(vfs.Folder(l.store.fs, l.dir), manifestName, "manifest", Version, body))
	}
	for name, end := range map[string]func(*testing.T, *Log){
		"killed":                func(*testing.T, *Log) {},
		"closed":                func(t *testing.T, l *Log) { require.NoError(t, l.Close()) },
		"sealed":                func(t *testing.T, l *Log) { require.NoError(t, l.Seal()) },
		"manifest without term": closeWithoutTerm,
		"last block damaged": func(t *testing.T, l *Log) {
			seg := l.active
			closeWithoutTerm(t, l)
			f, err := l.store.fs.OpenWrite(path.Join(l.dir, seg.walName()))
			require.NoError(t, err)
			_, err = f.WriteAt([]byte("damage"), seg.lastEntry+100)
			require.NoError(t, err)
			require.NoError(t, f.Close())
		},
	} {
		t.Run(name, func(t *testing.T) {
			m, c := vfs.NewMem(), newClock()
			_, l, _ := testLog(t, m, c, LogOptions{})
			appendRun(t, l, runOf(t, 25, 1, 1000, 1))
			l.SetTerm(7)
			appendRun(t, l, runOf(t, 1, 1, 1000, 2))
			require.NoError(t, l.Sync(context.Background()))
			end(t, l)

			m = m.CrashClean()
			_, l, _ = testLog(t, m, c, LogOptions{})
			appendRun(t, l, runOf(t, 1, 1, 1000, 3))
			require.NoError(t, l.Sync(context.Background()))
			require.Equal(t, uint32(7), l.term.Load())

			_, l, _ = testLog(t, m.CrashClean(), c, LogOptions{})
			require.Equal(t, uint64(27), l.Written().Offset, "recovery keeps the frame appended after reopening")
		})
	}
}
