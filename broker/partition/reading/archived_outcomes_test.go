package reading

import (
	"bytes"
	"errors"
	"math"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/broker/memory/budget"
	"github.com/millrace-mq/millrace/broker/partition/env"
	"github.com/millrace-mq/millrace/broker/partition/log/partlog"
	"github.com/millrace-mq/millrace/broker/partition/txn/txnindex"
	"github.com/millrace-mq/millrace/broker/partition/txn/txnstate"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
)

type topic struct {
	env.Topic
	settings catalog.Settings
}

func (*topic) Name() string                  { return "t" }
func (t *topic) Settings() *catalog.Settings { return &t.settings }

// forgottenLog is the log of one transactional producer, whose aborted ranges the partition has forgotten.
type forgottenLog struct {
	*testing.T
	disk    *vfs.Mem
	store   *storage.Store
	log     *storage.Log
	cleanup protocol.TopicSettings
}

var archivedProducer = txn.Producer{ID: txnstate.NewProducerID(1)}

func (l *forgottenLog) open() {
	var err error
	l.store, err = storage.OpenStore(l.disk, storage.StoreOptions{Now: func() int64 { return 1000 }, JournalBytes: -1, ParallelSyncs: -1})
	require.NoError(l, err)
	l.log, _, err = l.store.OpenLog("p", storage.LogOptions{})
	require.NoError(l, err)
}

func (l *forgottenLog) close() {
	require.NoError(l, l.log.Close())
	require.NoError(l, l.store.Close())
}

func (l *forgottenLog) append(e storage.Entry) {
	_, err := l.log.Append([]storage.Entry{e}, true)
	require.NoError(l, err)
	require.NoError(l, l.log.Sync(l.Context()))
}

func (l *forgottenLog) mark(f protocol.Frame) { l.append(storage.Entry{Run: protocol.Run{Bytes: f}}) }

func (l *forgottenLog) publish() {
	batch := protocol.Batch{Prelude: protocol.Prelude{Flags: protocol.FlagProducer, ProducerID: archivedProducer.ID}}
	require.NoError(l, batch.Add(nil, []byte("v"), nil))
	run, err := protocol.CheckRun(batch.Seal(), protocol.DefaultMessageBytes)
	require.NoError(l, err)
	l.append(storage.Entry{Run: run})
}

// write appends a script: ( begins, m is a message, ) commits, ! aborts, and | ends a segment.
func (l *forgottenLog) write(script string) {
	var first uint64
	for _, action := range script {
		offset := l.log.Written().Offset
		switch action {
		case '(':
			first = offset
			l.mark((&txn.Begin{Producer: archivedProducer, Owner: "o"}).Frame())
		case 'm':
			l.publish()
		case ')':
			l.mark((&txn.End{Producer: archivedProducer, Commit: true}).Frame())
		case '!':
			l.mark((&txn.End{Producer: archivedProducer, Aborted: []txn.Range{{Base: first, End: offset}}}).Frame())
		case '|':
			require.NoError(l, l.log.Seal())
		}
	}
	l.mark(protocol.AppendControl(nil, protocol.ControlNoop, nil, nil))
}

func (l *forgottenLog) compact(o storage.CompactOptions) {
	report, err := l.log.Compact(l.Context(), o)
	require.NoError(l, err)
	require.NotZero(l, report.Rewritten)
}

// archive moves the sealed segments into the archive.
func (l *forgottenLog) archive() {
	l.log.SetOptions(storage.LogOptions{Archive: true})
	_, err := l.log.Retain(0, 1, math.MaxUint64)
	require.NoError(l, err)
	require.Equal(l, l.log.Written().Offset, l.log.Start())
}

// damage changes the last byte of some content, if a file has it.
func (l *forgottenLog) damage(name string, content []byte) {
	f, err := l.disk.OpenWrite(name)
	require.NoError(l, err)
	size, err := f.Size()
	require.NoError(l, err)
	data := make([]byte, size)
	_, err = f.ReadAt(data, 0)
	require.NoError(l, err)
	if at := bytes.Index(data, content); at >= 0 {
		at += len(content) - 1
		_, err = f.WriteAt([]byte{^data[at]}, int64(at))
		require.NoError(l, err)
	}
	require.NoError(l, f.Close())
}

// archiveDamaged archives the log, and then damages the frame with an index.
func (l *forgottenLog) archiveDamaged(index uint64) {
	frame, err := l.log.ReadFrame(index, nil)
	require.NoError(l, err)
	l.archive()
	files, err := l.disk.ReadDir("p/archive")
	require.NoError(l, err)
	for _, file := range files {
		if strings.HasSuffix(file.Name, ".wal") {
			l.damage("p/archive/"+file.Name, frame)
		}
	}
}

// visible returns those of some offsets that a reader of committed messages gets.
func (l *forgottenLog) visible(offsets ...uint64) (got []uint64) {
	settings, err := catalog.SettingsOf(l.cleanup, nil)
	require.NoError(l, err)
	log := &partlog.Log{Storage: l.log, Scope: env.Scope{Topic: &topic{settings: settings}, Memory: budget.New(budget.Unlimited).Open(1, "t")}}
	var tr txnindex.Tracker
	w := tr.Attach(log)
	require.NoError(l, w.Recall((&txn.End{Producer: archivedProducer, Aborted: []txn.Range{{Base: 99, End: 100}}}).Frame()))
	w.Forget(100)
	r := Reader{Log: log, Tracker: &tr}
	for _, offset := range offsets {
		c, err := l.log.History().Seek(offset)
		require.NoError(l, err)
		section, err := r.Stretch(true).nextChecked(&c, offset+1, 1<<20)
		section.Release()
		if !errors.Is(err, ErrAborted) {
			require.NoError(l, err)
			require.Equal(l, offset+1, c.Offset)
			got = append(got, offset)
		}
	}
	return got
}

func TestArchivedOutcomes(t *testing.T) {
	all := func(uint64, uint64) bool { return true }
	compactPartly := func(l *forgottenLog) {
		l.cleanup = protocol.TopicSettings{{ID: protocol.SettingCleanup, Value: uint64(protocol.CleanupCompact)}}
		l.write("(m)(|mmm|!(m)|")
		l.compact(storage.CompactOptions{Pin: 6, Aborted: func(offset uint64) bool { return offset > 0 }})
	}
	for name, test := range map[string]func(l *forgottenLog){
		"a partly compacted segment without markers": func(l *forgottenLog) {
			compactPartly(l)
			l.archive()
			require.Equal(l, []uint64{0, 4}, l.visible(0, 2, 3, 4))
		},
		"the same with a lost end": func(l *forgottenLog) {
			compactPartly(l)
			l.archiveDamaged(8)
			require.Equal(l, []uint64{0}, l.visible(0, 2))
		},
		"thinned segments": func(l *forgottenLog) {
			l.write("(m|m)|")
			l.compact(storage.CompactOptions{Needed: all, Spent: func(protocol.Frame) bool { return true }})
			l.archive()
			require.Equal(l, []uint64{0, 1}, l.visible(0, 1))
		},
		"pruned commits": func(l *forgottenLog) {
			l.write("(m)(m)(m|m)(m!(m)|")
			l.compact(storage.CompactOptions{Prune: true, Spent: func(f protocol.Frame) bool { return f.Index() <= 10 && f.Index() != 7 }})
			l.archive()
			require.Equal(l, []uint64{0, 1, 2, 3, 5}, l.visible(0, 1, 2, 3, 4, 5))
		},
		"a pruned abort in a segment that has other markers": func(l *forgottenLog) {
			l.write("(m|!(m)|")
			l.compact(storage.CompactOptions{Prune: true, Spent: func(f protocol.Frame) bool { return f.Index() == 3 }})
			l.archive()
			require.Equal(l, []uint64{1}, l.visible(0, 1))
		},
		"a repair has removed an end": func(l *forgottenLog) {
			l.write("(m!(m)|(m)|")
			l.compact(storage.CompactOptions{Needed: all, Spent: func(f protocol.Frame) bool { return f.Index() == 3 }})
			l.archive()
			l.close()
			l.damage("p/ARCHIVE", []byte("removals")) // so that nothing explains the gap
			l.open()
			require.Equal(l, []uint64{2}, l.visible(0, 2))
		},
		"a damaged end before an empty transaction": func(l *forgottenLog) {
			l.write("(m)(mm!()(m)|")
			l.archiveDamaged(7)
			require.Equal(l, []uint64{0, 3}, l.visible(0, 1, 3))
		},
		"a damaged message between transactions": func(l *forgottenLog) {
			l.write("(m)(m)(m!(m)|")
			l.archiveDamaged(5)
			require.Equal(l, []uint64{0, 3}, l.visible(0, 2, 3))
		},
	} {
		t.Run(name, func(t *testing.T) {
			l := &forgottenLog{T: t, disk: vfs.NewMem()}
			l.open()
			defer l.close()
			test(l)
		})
	}
}
