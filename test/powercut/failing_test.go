package powercut

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"path"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/vfs"
)

// failuresVariable says how many lives with a failing operation are tried; 0 = one for each operation.
const failuresVariable = "MILLRACE_POWERCUT_FAILURES"

// failure is one operation of the disk that fails.
type failure struct {
	what string
	err  error
	n    int    // which one of its kind
	kind string // operation and kind of file
}

// faults are what a disk answers.
var faults = []struct {
	what string
	err  error
}{
	{"EIO", syscall.EIO},
	{"ENOSPC", syscall.ENOSPC},
	{"EMFILE", syscall.EMFILE},
	{"short", vfs.ShortWrite{N: 700, Err: syscall.ENOSPC}},
}

// kindOf names an operation and what it is done to, so that each sort of step is tried: the wal, its index,
// the manifest, a checkpoint, the archive, the catalog.
func kindOf(op vfs.Op) string {
	name := path.Base(op.Name)
	switch ext := path.Ext(strings.TrimSuffix(strings.TrimSuffix(name, ".tmp"), ".prev")); {
	case ext != "":
		name = ext
	case strings.HasPrefix(op.Name, "topics/") && (op.Kind == vfs.OpSyncDir || op.Kind == vfs.OpReadDir):
		name = "directory"
	}
	if dir := path.Dir(op.Name); path.Base(dir) == "archive" || path.Base(dir) == "quarantine" {
		name = path.Base(dir) + "/" + name
	}
	return op.Kind.String() + " " + strings.TrimSuffix(name, ".tmp")
}

const failingSteps = 80

// TestNoFailingOperationBreaksAWholeBroker lets one operation of the disk fail in each life of a whole broker:
// the first, the second, ... of every sort that there is. What was acknowledged is there afterwards, what was
// refused is not, nothing panics, and the broker goes on by itself when the disk only had no room.
func TestNoFailingOperationBreaksAWholeBroker(t *testing.T) {
	const seed = 5
	counts := sorts(t, seed)
	list := failures(counts, number(t, failuresVariable, failuresByDefault))
	require.Greater(t, len(counts), 30, "%v", counts)
	var next atomic.Int64
	t.Run("lives", func(t *testing.T) {
		for range 2 {
			t.Run("", func(t *testing.T) {
				t.Parallel()
				for i := next.Add(1) - 1; i < int64(len(list)) && !t.Failed(); i = next.Add(1) - 1 {
					list[i].try(t, seed)
				}
			})
		}
	})
	t.Logf("%d failures of %d sorts of operations", len(list), len(counts))
}

// sorts counts the operations of a life without a failure.
func sorts(t *testing.T, seed uint64) map[string]int {
	counts := map[string]int{}
	var mu sync.Mutex
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, seed)
		w.fail = func(op vfs.Op) error {
			mu.Lock()
			defer mu.Unlock()
			counts[kindOf(op)]++
			return nil
		}
		require.True(t, w.open())
		for range failingSteps {
			w.next()
		}
		w.close()
	})
	return counts
}

// failures draws most of all there are, each sort and each fault as often as the others.
func failures(counts map[string]int, most int) (list []failure) {
	if most == 0 {
		for kind, n := range counts {
			for i := range n {
				for _, f := range faults {
					list = append(list, failure{f.what, f.err, i + 1, kind})
				}
			}
		}
		return list
	}
	rng := rand.New(rand.NewPCG(1, 2))
	for len(list) < most {
		for _, kind := range slices.Sorted(maps.Keys(counts)) { // in the order of a map the seed would decide nothing
			f := faults[rng.IntN(len(faults))]
			list = append(list, failure{f.what, f.err, 1 + rng.IntN(counts[kind]), kind})
		}
	}
	return list
}

// try lives one life with the failure, and looks at what is left: to a process that was killed at the
// failure and at the end, and after a power cut.
func (f *failure) try(t *testing.T, seed uint64) {
	note := fmt.Sprintf("%s at number %d of %s", f.what, f.n, f.kind)
	r := receipt{Test: t.Name(), Seed: seed, Violations: 1, Note: note}
	defer r.write(t)
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, seed)
		w.failed = true
		c := camera{w: w, rng: rand.New(rand.NewPCG(seed, uint64(f.n))), known: newKnown()}
		defer w.close()
		seen := 0
		var mu sync.Mutex
		hit, staged := false, false
		w.fail = func(op vfs.Op) error {
			mu.Lock()
			defer mu.Unlock()
			if kindOf(op) != f.kind || hit {
				return nil
			}
			if seen++; seen < f.n {
				return nil
			}
			hit, staged = true, writesStaged()
			c.snap(w.disk, "at the failure")
			return f.err
		}
		killed := func(note string) {
			w.j.mu.Lock()
			defer w.j.mu.Unlock()
			w.j.images = append(w.j.images, image{w.disk.CrashClean(), len(w.j.facts), w.clock.Load(), note})
		}
		w.refused = func() { killed("killed at a refusal") }
		for range failingSteps {
			if w.b == nil && !w.open() {
				continue
			}
			w.next()
		}
		if w.b == nil {
			require.True(t, w.open(), "%s: the failure is over", note)
		}
		if hit && (f.err != syscall.EIO) && !isSync(f.kind) && !staged {
			w.recovers(note)
		}
		c.snap(w.disk, "at the end")
		killed("killed at the end")
		r.Images, r.Facts = c.develop(note, 0), len(w.j.facts)
	})
	r.Violations = 0
}

// writesStaged reports whether the caller is inside storage.Log.WriteStaged, and writes to the segment. A failure there
// stops the log, because the appends cannot be taken back. Their space is preallocated, so a full disk does not cause it.
func writesStaged() bool {
	stack := string(debug.Stack())
	return strings.Contains(stack, "(*Log).WriteStaged") && strings.Contains(stack, "(*bufferedFile).drain")
}

func isSync(kind string) bool {
	return strings.HasPrefix(kind, "Sync") || strings.HasPrefix(kind, "Truncate")
}

// recovers: with room on the disk again messages are taken, without a restart.
func (w *world) recovers(note string) {
	w.clock.Add(5 * second)
	w.settleDown()
	w.make()
	for _, topic := range []string{jobs, loose, table} {
		p := w.part(topic)
		require.NotNil(w.t, p, "%s: %s", note, topic)
		before := p.PartLog().Visible().Offset
		if topic == table {
			w.put()
		} else {
			w.publish(topic, true)
		}
		require.Greater(w.t, p.PartLog().Visible().Offset, before, "%s: %s takes messages again", note, topic)
		require.NoError(w.t, p.PartLog().Trouble(), note)
	}
}
