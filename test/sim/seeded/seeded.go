// Package seeded makes a test in virtual time a function of one seed, so that a failure can be replayed.
//
// That needs changes to Go's runtime, which the command gotest applies to one test binary:
//
//	go run ./test/sim/seeded/gotest -run TestSimulation ./test/sim
//
// The seed then decides which goroutine runs next, which case a select takes, the order of equal timers and of map
// iteration, and the values of math/rand and crypto/rand. The run does not depend on earlier runs in the process,
// garbage collection, heap addresses, the machine's load, or what the test prints.
//
// A goroutine runs until it blocks or calls runtime.Gosched, so the seeds do not explore races between two
// statements that cannot block. The race detector is the tool for those.
//
// These still break a replay if they influence what the test does:
//   - global variables that an earlier run changed, or that were initialized from the real time or a random number
//   - the name of the test binary, after which workers name themselves
//   - goroutines outside the bubble, finalizers, real files, and the runtime's statistics
//   - the address in a pointer, whether it is printed or is a key of a sync.Map that is iterated
//
// A map can have at most 7,168 keys that differ only in pointers.
package seeded

import (
	"runtime"
	"testing"
	"testing/cryptotest"
	"testing/synctest"

	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

// seeder is the method that gotest adds to testing.T.
type seeder interface {
	SeedRuntime(seed uint64) (end func())
}

// Active reports whether this binary was built with the changed runtime.
//
// In that runtime, a goroutine that waits for a sync.Mutex or sync.RWMutex counts as blocked, so virtual time passes
// while another goroutine sleeps with the lock held. In the ordinary runtime, such a test hangs.
func Active() bool {
	_, ok := any((*testing.T)(nil)).(seeder)
	return ok
}

// Run runs f in a synctest bubble, as testenv.Run does. If Active, the run is a function of the seed, and neither t
// nor its parents may be parallel tests. Otherwise the seed is ignored.
func Run(t *testing.T, seed uint64, f func(t *testing.T)) {
	t.Helper()
	if Active() {
		cryptotest.SetGlobalRandom(t, seed)
		memnet.ResetPorts()
		concurrent.ResetDistinctTime()
		threads := runtime.GOMAXPROCS(1)
		defer runtime.GOMAXPROCS(threads)
		end := any(t).(seeder).SeedRuntime(seed)
		defer end()
	}
	synctest.Test(t, f)
}
