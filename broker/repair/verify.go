package repair

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/backup/backupfile"
	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	states "github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/ends"
	"github.com/millrace-mq/millrace/storage/nodefile"
	"github.com/millrace-mq/millrace/storage/redo"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// Report is what Verify found.
type Report struct {
	OK         bool     `json:"ok"` // no damage
	Partitions int      `json:"partitions"`
	Segments   int      `json:"segments"`
	Archived   int      `json:"archived"` // segments that are in archives
	Frames     int64    `json:"frames"`
	Records    int64    `json:"records"`
	Bytes      int64    `json:"bytes"` // of logs
	Damage     []Damage `json:"damage"`
	Notes      []string `json:"notes"` // findings that the next start corrects
}

// Damage is a damaged range: the offsets [From, To) cannot be read; To = From where the end is unknown.
type Damage struct {
	File string `json:"file"` // below the directory
	Pos  int64  `json:"pos"`  // in the file
	From uint64 `json:"from"`
	To   uint64 `json:"to"`
	Kind string `json:"kind"`
}

// Watcher is told what Verify is doing.
type Watcher struct {
	Notice func(format string, args ...any)
	// Progress is called once, with the size of all logs. Its result is called for each part that has been checked.
	Progress func(total int64) func(bytes int64)
}

// Verify checks everything in an existing directory: a data directory, a topic or a partition. It changes nothing, and
// locks brokers out meanwhile.
//
// Errors: NotFound; a directory that a broker has locked. Damage is in the report, and is not an error.
func Verify(ctx context.Context, dir string, w Watcher) (facts Report, err error) {
	tree, err := vfs.OS(dir)
	if err != nil {
		return facts, err
	}
	defer func() { err = errors.Join(err, tree.Close()) }()
	if err := backupfile.RefuseUnfinishedRestore(tree); err != nil {
		return facts, fmt.Errorf("data directory %s: %w", dir, err)
	}
	lock, err := lockDataDir(w, tree)
	if err != nil {
		return facts, fmt.Errorf("%s: %w", dir, err)
	}
	if lock != nil {
		defer func() { err = errors.Join(err, lock.Close()) }()
	}
	abs, err := filepath.Abs(dir)
	if err != nil {
		return facts, err
	}
	// If dir is inside a data directory, read the logs through that directory, which has the journal.
	logs := logTree{tree, "."}
	if dataDir, below, ok := EnclosingDataDir(abs); ok {
		outer, oerr := vfs.OS(dataDir)
		if oerr != nil {
			return facts, oerr
		}
		defer func() { err = errors.Join(err, outer.Close()) }()
		logs = logTree{outer, below}
	}
	return verifyTree(ctx, w, tree, logs, filepath.Base(abs))
}

// EnclosingDataDir finds the data directory around dir, which may be the directory of all topics, of one topic or of a
// partition. A data directory is recognized by its ENDS file, which records how far each log reached, and which checks
// of dir therefore need. below is the path of dir in it.
func EnclosingDataDir(dir string) (dataDir, below string, ok bool) {
	for range 3 {
		name := filepath.Base(dir)
		if entry, err := os.Lstat(dir); err != nil || !entry.IsDir() { // a broker follows no link here
			break
		}
		dir, below = filepath.Dir(dir), path.Join(name, below)
		if _, err := os.Stat(filepath.Join(dir, ends.Name)); err == nil && name == catalog.Root {
			return dir, below, true
		}
	}
	return "", "", false
}

// logTree is where logs are checked from: their data directory if it is known, because its ENDS file says how far they reached.
type logTree struct {
	root  vfs.FS
	below string // path in root of the directory that is verified
}

// check verifies every frame of the log in dir, and if ofTopic says that it is a partition's log, also its checkpoints.
// dir and the files in the report are relative to the directory that is verified.
func (t logTree) check(dir string, ofTopic bool, progress func(int64)) (storage.CheckReport, error) {
	r, err := storage.Check(t.root, path.Join(t.below, dir), progress)
	if err == nil && ofTopic {
		err = checkCheckpoints(t.root, path.Join(t.below, dir), &r)
	}
	for i, d := range r.Damage {
		r.Damage[i].File = strings.TrimPrefix(d.File, t.below+"/")
	}
	return r, err
}

// isOfTopic tells a partition's log from those of a cluster itself, whose checkpoints have other formats: meta, raft,
// and the replaced copies in damaged/meta.
func isOfTopic(dir string) bool {
	_, err := strconv.Atoi(path.Base(dir))
	return err == nil && path.Base(path.Dir(dir)) != "meta"
}

// checkCheckpoints adds to a report the partition's checkpoints, which save state such as that of its queues, that
// cannot be restored. That is damage if the log cannot replace the checkpoint, and otherwise only a note.
func checkCheckpoints(disk vfs.FS, dir string, r *storage.CheckReport) error {
	faults, err := states.CheckpointFaults(disk, dir)
	for _, f := range faults {
		if f.Fatal {
			r.Damage = append(r.Damage, storage.CheckDamage{File: path.Join(dir, f.File), Kind: fmt.Sprintf("%v; the log cannot replace it", f.Err)})
		} else {
			r.Notes = append(r.Notes, fmt.Sprintf("%s: %v", f.File, f.Err))
		}
	}
	return err
}

// lockDataDir locks a data directory so that no broker starts during the verification. It returns no lock for a
// directory without LOCK and NODE, which is only a part of a data directory, or where locking is impossible.
func lockDataDir(w Watcher, tree vfs.FS) (io.Closer, error) {
	_, noLock := tree.Stat("LOCK")
	if _, noNode := tree.Stat("NODE"); noLock != nil && noNode != nil {
		return nil, nil // a topic or a partition
	}
	lock, err := tree.Lock("LOCK", fmt.Sprintf("millrace verify, pid %d", os.Getpid()))
	if errors.Is(err, vfs.ErrLocked) {
		return nil, fmt.Errorf("a broker is using it, stop it first: %w", err)
	}
	if err != nil { // on a read-only copy, for instance
		w.Notice("running without a lock (%v): do not start a broker here meanwhile", err)
		return nil, nil
	}
	if noLock != nil { // verify leaves no file behind; the directory itself stays locked
		if err := tree.Remove("LOCK"); err != nil {
			return nil, errors.Join(err, lock.Close())
		}
	}
	return lock, nil
}

// checklist lists the files to check in a tree.
type checklist struct {
	root       string // name of the tree's own directory
	topics     []topicEntry
	leftovers  []string // of interrupted creations and deletions of topics
	partitions []string
	sealed     []string // the files of sealedFiles
	bytes      int64    // of logs
}

// verifyTree checks everything below a directory: the small checksummed files, the topics, the journal and each log.
// root is the directory's own name, which shows whether it is a topic or a partition.
func verifyTree(ctx context.Context, w Watcher, tree vfs.FS, logs logTree, root string) (Report, error) {
	facts := Report{Damage: []Damage{}, Notes: []string{}}
	list := checklist{root: root}
	if err := list.walk(ctx, tree, "."); err != nil {
		return facts, err
	}
	if len(list.partitions)+len(list.sealed)+len(list.topics) == 0 {
		return facts, NotFound{errors.New("not a data directory, topic or partition: it has no MANIFEST, TOPIC or NODE")}
	}
	for _, name := range list.sealed {
		if err := facts.checkSealed(tree, name); err != nil {
			return facts, err
		}
	}
	if err := facts.checkTopics(tree, list.topics); err != nil {
		return facts, err
	}
	for _, dir := range list.leftovers {
		facts.Notes = append(facts.Notes, dir+": left by an interrupted creation or deletion; a start removes it")
	}
	logs, err := facts.checkJournal(logs)
	if err != nil {
		return facts, err
	}
	progress := w.Progress(list.bytes)
	for _, dir := range list.partitions {
		if err := ctx.Err(); err != nil {
			return facts, err
		}
		r, err := logs.check(dir, isOfTopic(path.Join(root, dir)), progress)
		if errors.Is(err, fs.ErrNotExist) && !backupfile.Exists(tree, path.Join(dir, "MANIFEST")) {
			r.Damage, err = []storage.CheckDamage{{File: path.Join(dir, "MANIFEST"), Kind: "file is missing, so the segments cannot be checked"}}, nil
		}
		if err != nil {
			return facts, fmt.Errorf("%s: %w", dir, err)
		}
		facts.add(dir, &r)
	}
	facts.OK = len(facts.Damage) == 0
	return facts, nil
}

// walk adds what has to be checked below dir: topics, small checksummed files, leftovers of interrupted changes, and
// partitions, which are the directories with a MANIFEST or with logs. It skips quarantine.
func (l *checklist) walk(ctx context.Context, tree vfs.FS, dir string) error {
	entries, err := tree.ReadDir(dir)
	if err = errors.Join(err, ctx.Err()); err != nil {
		return err
	}
	partition := false
	// holdsTopics says that dir is the directory that contains the topics' directories.
	holdsTopics := path.Base(dir) == catalog.Root || dir == "." && l.root == catalog.Root
	for _, e := range entries {
		name := path.Join(dir, e.Name)
		if topic, id, ok := catalog.Split(e.Name); ok && holdsTopics {
			l.topics = append(l.topics, topicEntry{name, topic, id, e.Dir})
		} else if topic, id, ok := catalog.Split(l.root); ok && name == catalog.File {
			// The directory that is verified is itself a topic.
			l.topics = append(l.topics, topicEntry{".", topic, id, true})
		}
		switch {
		case e.Dir && holdsTopics && catalog.Interrupted(e.Name):
			l.leftovers = append(l.leftovers, name)
		case name == backupfile.SeedRoot:
			// This directory may be incomplete, and is checked when it is copied.
		case e.Dir && e.Name == archiveDir:
			if err := l.archived(tree, name); err != nil {
				return err
			}
		case e.Dir && e.Name != "quarantine":
			if err := l.walk(ctx, tree, name); err != nil {
				return err
			}
		case sealedFiles[e.Name].kind != "":
			l.sealed = append(l.sealed, name)
		case isLogFile(e):
			partition = true
			if path.Ext(e.Name) == walSuffix {
				l.bytes += e.Size
			}
		}
	}
	if partition {
		l.partitions = append(l.partitions, dir)
	}
	return nil
}

// archived adds the sizes of the segments in a partition's archive directory to the total of the progress bar. The
// segments themselves are checked with their partition.
func (l *checklist) archived(tree vfs.FS, dir string) error {
	entries, err := tree.ReadDir(dir)
	for _, e := range entries {
		if path.Ext(e.Name) == walSuffix {
			l.bytes += e.Size
		}
	}
	return err
}

// sealedFiles has the kind and the newest version of the sealed files outside partitions, by name.
var sealedFiles = map[string]struct {
	kind    string
	version int
}{
	nodefile.Name:      {nodefile.Kind, nodefile.Version},
	catalog.File:       {catalog.Kind, catalog.NewestVersion},
	guard.File:         {guard.Kind, guard.NewestVersion},
	catalog.EpochsFile: {"epochs", storage.Version},
	meta.RostersFile:   {meta.RostersKind, meta.RostersVersion},
}

// checkSealed reads a small checksummed file as a broker does, accepting the newest format version of its kind, and
// adds it to the report if it is damaged. A file from a newer release is an error, and not damage.
func (f *Report) checkSealed(tree vfs.FS, name string) error {
	format := sealedFiles[path.Base(name)]
	_, _, err := sealed.ReadEither(tree, name, format.kind, format.version)
	var damaged *sealed.Error
	if errors.As(err, &damaged) && !errors.Is(err, sealed.ErrNewer) {
		f.Damage = append(f.Damage, Damage{File: name, Kind: damaged.Err.Error()})
		return nil
	}
	return err
}

func (f *Report) add(dir string, r *storage.CheckReport) {
	f.Partitions++
	f.Segments += r.Segments
	f.Archived += r.Archived
	f.Frames += r.Frames
	f.Records += r.Records
	f.Bytes += r.Bytes
	for _, d := range r.Damage {
		f.Damage = append(f.Damage, Damage(d))
	}
	for _, note := range r.Notes {
		f.Notes = append(f.Notes, dir+": "+note)
	}
}

// checkJournal adds any damage in the broker's journal, which holds copies of recent appends, to the report. It returns
// a view of the logs that includes those appends, so that they are checked as a starting broker would find them. The
// journal may be above the directory that is verified, so its files can be named with ../.
func (f *Report) checkJournal(logs logTree) (logTree, error) {
	contents, err := redo.Read(logs.root)
	if err != nil {
		return logs, err
	}
	up := ""
	if logs.below != "." {
		up = strings.Repeat("../", strings.Count(logs.below, "/")+1)
	}
	for _, d := range contents.Damage {
		f.Damage = append(f.Damage, Damage{File: up + d.File, Pos: d.Pos, Kind: d.Why})
	}
	if n := len(contents.Segments()); n > 0 {
		f.Notes = append(f.Notes, fmt.Sprintf("the journal holds %s of %s, checked as part of them; a start writes them there",
			display.Size(contents.Bytes()), display.Count(n, "segment")))
	}
	logs.root = redo.Overlay{FS: logs.root, Contents: contents}
	return logs, nil
}
