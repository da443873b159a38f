package main

import _ "embed"

// goRelease is the release of Go for which the changes were written. In another one, they could apply and be wrong.
const goRelease = "go1.27"

//go:embed runtime.go.txt
var runtimeSource string

const mapsSource = `package maps

import (
	"internal/abi"
	"unsafe"
)

//go:linkname seededMapHash
//go:noescape
func seededMapHash(typ *abi.MapType, key unsafe.Pointer, seed uintptr) uintptr

//go:linkname seededIterationRand
func seededIterationRand() uint64

// The first key must differ from the seeds. They would cancel out, and all short keys would collide.
var seededHashKey = [4]uintptr{0xd6e8feb86659fd93, 0xbf58476d1ce4e5b9, 0x94d049bb133111eb, 0x2545f4914f6cdd1d}
`

// Package seeded finds this method with a type assertion, so it also compiles with the ordinary runtime.
const testingSource = `package testing

import "runtime"

func (*T) SeedRuntime(seed uint64) (end func()) {
	runtime.BeginSeededRun(seed)
	return runtime.EndSeededRun
}
`

// additions are new files, by their path below GOROOT/src.
var additions = map[string]string{
	"runtime/seeded.go":               runtimeSource,
	"internal/runtime/maps/seeded.go": mapsSource,
	"testing/seeded.go":               testingSource,
}

// change replaces a text that must occur exactly count times in a file below GOROOT/src.
type change struct {
	file     string
	count    int
	old, new string
}

// after adds to a text that occurs once.
func after(file, text, addition string) change {
	return change{file, 1, text, text + addition}
}

// hashOfKey replaces the hashes that the fast paths of maps compute in place. They never use AES; see AlgInit below.
const hashOfKey = "seededMapHash(typ, unsafe.Pointer(&key), 0)"

// changes add no lines, so that stack traces match the installed source.
var changes = []change{
	// The seed chooses the next goroutine. The garbage collector's own calls of Gosched keep the current one.
	after("runtime/proc.go", "func runqput(pp *p, gp *g, next bool) {", " if seededHold(gp) { return };"),
	after("runtime/proc.go", "func schedule() {", " seededSchedule();"),
	{"runtime/proc.go", 1, "checkTimeouts()\n\tmcall(gosched_m)", "checkTimeouts()\n\tmcall(seededGosched)"},
	{"runtime/mgc.go", 4, "\tGosched()", "\tmcall(gosched_m)"},
	{"runtime/coro.go", 1, "gogo(&gnext.sched)", "seededSwitch(gnext); gogo(&gnext.sched)"},

	// A goroutine that waits for a lock is durably blocked, and a mutex measures starvation in virtual time.
	after("runtime/runtime2.go", "var isIdleInSynctest = [len(waitReasonStrings)]bool{",
		" waitReasonSyncMutexLock: true, waitReasonSyncRWMutexLock: true, waitReasonSyncRWMutexRLock: true,"),
	after("runtime/sema.go", "func internal_sync_nanotime() int64 {", " if InSeededRun() { return getg().bubble.now };"),

	// Random choices.
	{"runtime/select.go", 1, "cheaprandn(", "seededSelectRand("},
	{"runtime/time.go", 1, "t.rand = cheaprand()", "t.rand = seededTimerRand()"},
	{"math/rand/rand.go", 1, "runtime_rand runtime.rand", "runtime_rand runtime.seededRand"},
	{"math/rand/v2/rand.go", 1, "runtime_rand runtime.rand", "runtime_rand runtime.seededRand"},
	{"internal/runtime/maps/table.go", 2, "Offset = rand()", "Offset = seededIterationRand()"},

	// A select starts the timers of its channels in the order in which it locks them: by age instead of by address.
	after("runtime/chan.go", "\tlock mutex", "; number uintptr"),
	after("runtime/chan.go", "c.elemtype = elem", "; c.number = seededChannels.Add(1)"),
	{"runtime/select.go", 1, "return uintptr(unsafe.Pointer(c))", "return c.number"},

	// Hashes are the same in every process, with or without AES instructions. Their seeds are constants, because
	// global variables keep them from one run to the next.
	after("internal/runtime/maps/runtime_alg.go", "func AlgInit() {", " hashkey = seededHashKey; return;"),
	{"hash/maphash/maphash.go", 1, "return runtime_rand()", "return 0x9e3779b97f4a7c15"},
	{"internal/sync/hashtriemap.go", 1, "ht.seed = uintptr(runtime_rand())", "ht.seed = 0"},

	// The layout of a map does not depend on addresses. Keys that differ only in pointers collide, so they must fit
	// into one table, which gets the largest size that its 16-bit arithmetic allows.
	{"internal/runtime/maps/map.go", 5, "typ.Hasher(", "seededMapHash(typ, "},
	{"internal/runtime/maps/runtime.go", 2, "typ.Hasher(", "seededMapHash(typ, "},
	{"internal/runtime/maps/runtime_fast32.go", 2, "memHash32Fallback(key, m.seed)", hashOfKey},
	{"internal/runtime/maps/runtime_fast32.go", 1, "memHash32Fallback(uint32((uintptr)(key)), m.seed)", hashOfKey},
	{"internal/runtime/maps/runtime_fast64.go", 2, "memHash64Fallback(key, m.seed)", hashOfKey},
	{"internal/runtime/maps/runtime_fast64.go", 1, "memHash64Fallback(uint64((uintptr)(key)), m.seed)", hashOfKey},
	{"internal/runtime/maps/runtime_faststr.go", 3, "memHashFallback(unsafe.Pointer(unsafe.StringData(key)), m.seed, uintptr(len(key)))", hashOfKey},
	{"internal/runtime/maps/table.go", 4, "typ.Hasher(", "seededMapHash(typ, "},
	{"internal/runtime/maps/table.go", 1, "const maxTableCapacity = 1024", "const maxTableCapacity = 8192"},
	after("internal/runtime/maps/table.go", "m.installTableSplit(t, left, right)",
		`; if localDepth > 16 { fatal("seeded runtime: a map has too many keys that differ only in pointers") }`),

	// A run cannot observe garbage collection.
	{"runtime/mgc.go", 1, "if poolcleanup != nil {", "if poolcleanup != nil && !seeded.active {"},
	after("runtime/mheap.go", "func internal_weak_runtime_registerWeakPointer(p unsafe.Pointer) unsafe.Pointer {", " seededKeep(p);"),

	// Clients name themselves after the host and the process. No real process has this ID.
	after("os/exec.go", "func Getpid() int {", " if runtime.InSeededRun() { return 9999999 };"),
	after("os/sys.go", "package os", `; import "runtime"`),
	after("os/sys.go", "func Hostname() (name string, err error) {", ` if runtime.InSeededRun() { return "localhost", nil };`),
}
