package powercut

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"runtime"
	"runtime/debug"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/vfs"
)

// What a run tries, from the environment: how many images, the first seed, and a file for the receipts,
// a JSON line for each life.
const (
	imagesVariable  = "MILLRACE_POWERCUT_IMAGES"
	seedVariable    = "MILLRACE_POWERCUT_SEED"
	receiptVariable = "MILLRACE_POWERCUT_RECEIPT"
)

const lifeSteps = 120

// receipt tells what one life showed.
type receipt struct {
	Test       string `json:"test"`
	Seed       uint64 `json:"seed"`
	Images     int    `json:"images"`
	Facts      int    `json:"facts"`
	Violations int    `json:"violations"`
	Note       string `json:"note,omitempty"`
}

// receipts is where they go.
var receipts struct {
	mu   sync.Mutex
	file *os.File
}

func (r *receipt) write(t testing.TB) {
	name := os.Getenv(receiptVariable)
	if name == "" {
		return
	}
	receipts.mu.Lock()
	defer receipts.mu.Unlock()
	if receipts.file == nil {
		f, err := os.OpenFile(name, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
		require.NoError(t, err)
		receipts.file = f
	}
	require.NoError(t, json.NewEncoder(receipts.file).Encode(r))
}

func number(t testing.TB, variable string, otherwise int) int {
	s := os.Getenv(variable)
	if s == "" {
		return otherwise
	}
	n, err := strconv.Atoi(s)
	require.NoError(t, err, variable)
	return n
}

// TestNoPowerCutBreaksAWholeBroker cuts the power at every operation of the disk that decides what is
// durable, while a whole broker runs, and audits what a broker finds on each image that is left.
func TestNoPowerCutBreaksAWholeBroker(t *testing.T) {
	want, seed := number(t, imagesVariable, imagesByDefault), number(t, seedVariable, 1)
	defer debug.SetGCPercent(debug.SetGCPercent(400)) // the heap is small, and each image leaves a broker to collect
	var images atomic.Int64
	var next atomic.Uint64
	next.Store(uint64(seed))
	began := time.Now()
	t.Run("lives", func(t *testing.T) {
		for range runtime.GOMAXPROCS(0) {
			t.Run("", func(t *testing.T) {
				t.Parallel()
				for images.Load() < int64(want) && !t.Failed() {
					life(t, next.Add(1)-1, &images, int64(want))
				}
			})
		}
	})
	took := time.Since(began)
	t.Logf("%d images in %.1f s, %.0f a second", images.Load(), took.Seconds(), float64(images.Load())/took.Seconds())
	require.GreaterOrEqual(t, images.Load(), int64(want))
}

// life runs one world to its end and audits the images that were taken of it.
func life(t *testing.T, seed uint64, images *atomic.Int64, want int64) {
	r := receipt{Test: t.Name(), Seed: seed, Violations: 1}
	defer r.write(t)
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, seed)
		c := camera{w: w, rng: rand.New(rand.NewPCG(seed, 12))}
		w.camera = c.before
		require.True(t, w.open())
		defer w.close()
		for step := range lifeSteps {
			r.Note = fmt.Sprintf("step %d", step)
			w.next()
			c.snap(w.disk, "at rest")
			n := c.develop(fmt.Sprint("seed ", seed), step)
			r.Images += n
			if images.Add(int64(n)) >= want {
				break
			}
		}
		r.Facts = len(w.j.facts)
	})
	r.Violations, r.Note = 0, ""
}

// camera takes images of a world.
type camera struct {
	w     *world
	rng   *rand.Rand // guarded by the journal's lock
	known *known
	room  room
}

// before is called before an operation: an image is taken where the last one would not do.
func (c *camera) before(disk *vfs.Mem, op vfs.Op) {
	switch op.Kind {
	case vfs.OpSync, vfs.OpSyncDir, vfs.OpSyncAll, vfs.OpRename, vfs.OpRemove, vfs.OpRemoveAll, vfs.OpTruncate:
		c.snap(disk, "before "+op.Kind.String()+" "+op.Name)
	}
}

func (c *camera) snap(disk *vfs.Mem, note string) {
	c.w.j.mu.Lock()
	defer c.w.j.mu.Unlock()
	c.w.j.images = append(c.w.j.images, image{disk.Crash(c.rng), len(c.w.j.facts), c.w.clock.Load(), note})
}

// develop audits the images of a step.
func (c *camera) develop(life string, step int) int {
	if c.known == nil {
		c.known = newKnown()
	}
	for _, topic := range []string{jobs, loose, table, grave} {
		if tp, err := c.w.b.Topic(topic); err == nil {
			if p, err := tp.Partition(0); err == nil {
				c.w.start[topic] = max(c.w.start[topic], p.PartLog().Start())
			}
		}
	}
	list := c.w.j.take()
	for i, im := range list {
		c.known.advance(c.w.j, im.cut)
		note := fmt.Sprintf("%s, step %d (%s), image %d %s", life, step, c.w.step, i, im.note)
		a := audit{t: brisk{c.w.t}, room: &c.room, note: note, known: c.known, rng: rand.New(rand.NewPCG(uint64(im.cut), uint64(step*1000+i))), disk: im.disk, start: c.w.start, failed: c.w.failed}
		a.clock.Store(im.now)
		a.run()
	}
	return len(list)
}
