package seeded_test

import (
	"context"
	cryptorand "crypto/rand"
	"fmt"
	"hash/maphash"
	"iter"
	oldrand "math/rand"
	"math/rand/v2"
	"os"
	"os/exec"
	"runtime"
	"runtime/debug"
	"strings"
	"sync"
	"testing"
	"time"
	"weak"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/sim/seeded"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

func needSeededRuntime(t *testing.T) {
	if !seeded.Active() {
		t.Skip("seeds do not replay with the ordinary runtime; use go run ./test/sim/seeded/gotest")
	}
}

// program runs in a bubble, and notes what it observes.
type program func(t *testing.T, note func(...any))

func (p program) history(t *testing.T, seed uint64) string {
	var history strings.Builder
	seeded.Run(t, seed, func(t *testing.T) {
		p(t, func(values ...any) { fmt.Fprintln(&history, values...) })
	})
	return history.String()
}

// together runs f in twenty goroutines.
func together(f func(i int)) {
	var group sync.WaitGroup
	for i := range 20 {
		group.Go(func() { f(i) })
	}
	group.Wait()
}

var (
	garbage  []byte
	hashSeed = maphash.MakeSeed()
	pool     = sync.Pool{New: func() any { return new(int) }}
	cache    = sync.OnceValue(func() (sum int) {
		for key := range map[int]bool{1: true, 2: true} {
			sum += key
		}
		return sum
	})
)

// varying are programs whose history differs between seeds.
var varying = map[string]program{
	"goroutines": func(_ *testing.T, note func(...any)) {
		together(func(i int) {
			for range 20 {
				garbage = make([]byte, 64<<10)
				note(i)
				runtime.Gosched()
			}
		})
	},
	"locks and collections": func(_ *testing.T, note func(...any)) {
		var mu sync.Mutex
		together(func(i int) {
			for range 5 {
				mu.Lock()
				note(i)
				time.Sleep(time.Millisecond)
				mu.Unlock()
			}
			runtime.GC()
			note(i)
		})
	},
	"coroutines": func(_ *testing.T, note func(...any)) {
		together(func(i int) {
			next, stop := iter.Pull(func(yield func(int) bool) {
				for yield(i) {
					time.Sleep(time.Second)
				}
			})
			defer stop()
			for range 5 {
				note(next())
			}
		})
	},
	"select": func(_ *testing.T, note func(...any)) {
		closed := make(chan struct{})
		close(closed)
		for range 64 {
			select {
			case <-closed:
				note(1)
			case <-closed:
				note(2)
			}
		}
	},
	"equal timers": func(_ *testing.T, note func(...any)) {
		for i := range 20 {
			time.AfterFunc(time.Second, func() { note(i) })
		}
		time.Sleep(time.Minute)
	},
	"timers of a select": func(_ *testing.T, note func(...any)) {
		together(func(i int) {
			for range 50 {
				first := time.After(time.Second)
				garbage = make([]byte, 64<<10) // a collection here can give the second channel the lower address
				select {
				case <-first:
					note(i, 1)
				case <-time.After(time.Second):
					note(i, 2)
				}
			}
		})
	},
	"maps": func(_ *testing.T, note func(...any)) {
		type mixed struct {
			p *int
			s string
		}
		cache() // does its work in the first run only
		noteOrder(note, func(i int) int { return i })
		noteOrder(note, func(i int) string { return fmt.Sprint(i) })
		noteOrder(note, func(i int) *int { return &i })
		noteOrder(note, func(i int) any { return &i })
		noteOrder(note, func(i int) error { return fmt.Errorf("%d", i) })
		noteOrder(note, func(i int) any { return [1]mixed{{&i, fmt.Sprint(i % 7)}} })
	},
	"children of a context": func(t *testing.T, note func(...any)) {
		parent, cancel := context.WithCancel(t.Context())
		for i := range 100 {
			context.AfterFunc(parent, func() { note(i) })
		}
		cancel()
		time.Sleep(time.Second)
	},
	"old random numbers": func(_ *testing.T, note func(...any)) { note(oldrand.Uint64()) },
	"random numbers":     func(_ *testing.T, note func(...any)) { note(rand.Uint64()) },
	"secrets":            func(_ *testing.T, note func(...any)) { note(cryptorand.Text()) },
}

func noteOrder[K comparable](note func(...any), key func(i int) K) {
	m := map[K]int{}
	for i := range 1500 {
		m[key(i)] = i
	}
	var order []int
	for _, i := range m {
		order = append(order, i)
	}
	note(order)
}

// constant are programs whose history does not depend on the seed.
var constant = map[string]program{
	"hashes": func(_ *testing.T, note func(...any)) {
		note(maphash.String(hashSeed, "a"), maphash.String(maphash.MakeSeed(), "a"))
		var m sync.Map
		for i := range 100 {
			m.Store(i, i)
		}
		for key := range m.Range {
			note(key)
		}
	},
	"pools and weak pointers": func(_ *testing.T, note func(...any)) {
		for range 200 {
			uses := pool.Get().(*int)
			*uses++
			note(*uses)
			pool.Put(uses)
			pointer := weak.Make(new([64]byte))
			for range 4 {
				garbage = make([]byte, 64<<10)
			}
			note(pointer.Value() != nil)
		}
	},
	"names": func(t *testing.T, note func(...any)) {
		l, err := memnet.Listen("127.0.0.1:0")
		require.NoError(t, err)
		defer l.Close()
		note(l.Addr(), os.Getpid())
		note(os.Hostname())
	},
}

const childVariable = "TEST_SEEDED_CHILD"

// requireReplay checks that a seed has the same history in this process, whatever ran before it, and in a new process
// that collects garbage far more often. It returns the history.
func requireReplay(t *testing.T, history func() string) string {
	if path := os.Getenv(childVariable); path != "" {
		defer debug.SetGCPercent(debug.SetGCPercent(10))
		require.NoError(t, os.WriteFile(path, []byte(history()), 0o600))
		t.SkipNow()
	}
	here := history()
	path := t.TempDir() + "/history"
	child := exec.Command(os.Args[0], "-test.run", "^"+strings.ReplaceAll(t.Name(), "/", "$/^")+"$")
	child.Env = append(os.Environ(), childVariable+"="+path)
	out, err := child.CombinedOutput()
	require.NoError(t, err, "%s", out)
	there, err := os.ReadFile(path)
	require.NoError(t, err)

	lines, theirs := strings.Split(here, "\n"), strings.Split(string(there), "\n")
	for i := range min(len(lines), len(theirs)) {
		require.Equal(t, lines[i], theirs[i], "line %d of %d", i+1, len(lines))
	}
	require.Equal(t, len(lines), len(theirs))
	return here
}

func TestSeedDecidesTheHistory(t *testing.T) {
	needSeededRuntime(t)
	for name, p := range varying {
		t.Run(name, func(t *testing.T) {
			first := requireReplay(t, func() string { return p.history(t, 1) })
			assert.True(t, first != p.history(t, 2), "another seed has the same history")
			assert.True(t, first == p.history(t, 1), "the seed has another history after other runs")
		})
	}
}

func TestProcessDoesNotDecideTheHistory(t *testing.T) {
	needSeededRuntime(t)
	for name, p := range constant {
		t.Run(name, func(t *testing.T) {
			first := requireReplay(t, func() string { return p.history(t, 1) })
			assert.True(t, first == p.history(t, 2), "the second run has another history")
		})
	}
}

func TestTimePassesWhileGoroutinesWaitForLocks(t *testing.T) {
	needSeededRuntime(t)
	seeded.Run(t, 1, func(t *testing.T) {
		var mu sync.RWMutex
		began := time.Now()
		together(func(int) {
			mu.Lock()
			time.Sleep(time.Hour)
			mu.Unlock()
			mu.RLock()
			defer mu.RUnlock()
		})
		assert.Equal(t, 20*time.Hour, time.Since(began))
	})
}

func TestGarbageIsCollectedDuringARun(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(100))
	seeded.Run(t, 1, func(t *testing.T) {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		for range 256 + 2*before.HeapAlloc>>20 {
			garbage = make([]byte, 1<<20)
			time.Sleep(time.Hour)
		}
		runtime.ReadMemStats(&after)
		assert.Greater(t, after.NumGC, before.NumGC)
	})
}

func TestShortKeysHaveDistinctHashes(t *testing.T) {
	needSeededRuntime(t)
	require.NotEqual(t, maphash.String(hashSeed, "k1"), maphash.String(hashSeed, "k2"))
}
