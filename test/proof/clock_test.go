package proof

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"
	"unsafe"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

const clockVariable = "TEST_CLOCK_OFFSET_FILE"

// offsetSource is added to package time. It maps a file that holds the offset of the wall clock in nanoseconds.
const offsetSource = `package time

import (
	"sync/atomic"
	"syscall"
	"unsafe"
)

var wallOffset = func() *atomic.Int64 {
	name, ok := syscall.Getenv("` + clockVariable + `")
	if !ok {
		return new(atomic.Int64)
	}
	fd, err := syscall.Open(name, syscall.O_RDONLY|syscall.O_CLOEXEC, 0)
	if err != nil {
		panic(err)
	}
	b, err := syscall.Mmap(fd, 0, 8, syscall.PROT_READ, syscall.MAP_SHARED)
	if err != nil {
		panic(err)
	}
	return (*atomic.Int64)(unsafe.Pointer(&b[0]))
}()

func offsetNow() (int64, int32, int64) {
	sec, nsec, mono := runtimeNow()
	wall := sec*1e9 + int64(nsec) + wallOffset.Load()
	return wall / 1e9, int32(wall % 1e9), mono
}
`

// buildBroker builds the broker with a time.Now whose wall clock can be set from outside. Go does not read the clock
// through libc, and time namespaces shift only the monotonic clocks, so the compiler is given an overlay.
func buildBroker(dir string) (string, error) {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return "", err
	}
	goroot, err := exec.Command("go", "env", "GOROOT").Output()
	if err != nil {
		return "", err
	}
	pkg := filepath.Join(strings.TrimSpace(string(goroot)), "src", "time")
	source, err := os.ReadFile(filepath.Join(pkg, "time.go"))
	if err != nil {
		return "", err
	}
	const start = "func Now() Time {\n\tsec, nsec, mono := "
	before, after, ok := strings.Cut(string(source), start+"runtimeNow()")
	if !ok {
		return "", errors.New("time.Now has changed in this version of Go; adapt buildBroker")
	}
	in := func(name string) string { return filepath.Join(dir, name) }
	overlay, err := json.Marshal(map[string]map[string]string{"Replace": {
		filepath.Join(pkg, "time.go"): in("time.overlay"), filepath.Join(pkg, "offset.go"): in("offset.overlay"),
	}})
	err = errors.Join(err, os.MkdirAll(dir, 0o755), os.WriteFile(in("overlay.json"), overlay, 0o644),
		os.WriteFile(in("time.overlay"), []byte(before+start+"offsetNow()"+after), 0o644), os.WriteFile(in("offset.overlay"), []byte(offsetSource), 0o644))
	if err != nil {
		return "", err
	}
	cmd := exec.Command("go", "build", "-trimpath", "-buildvcs=false", "-overlay", in("overlay.json"), "-o", in("millrace"), "./cmd/millrace")
	cmd.Dir, cmd.Env = root, append(os.Environ(), "CGO_ENABLED=0")
	if out, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build the broker: %w: %s", err, out)
	}
	return in("millrace"), nil
}

// clock is the wall clock of one node.
type clock struct {
	file   string
	offset *atomic.Int64
}

func newClock(t *testing.T, file string) clock {
	f, err := os.Create(file)
	require.NoError(t, err)
	defer f.Close()
	require.NoError(t, f.Truncate(8))
	b, err := unix.Mmap(int(f.Fd()), 0, 8, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, unix.Munmap(b)) })
	return clock{file, (*atomic.Int64)(unsafe.Pointer(&b[0]))}
}

// set makes the clock jump to the machine's time plus offset.
func (c clock) set(offset time.Duration) { c.offset.Store(int64(offset)) }
