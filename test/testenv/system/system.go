// Package system supports the tests whose subject is the real system: sockets, sendfile, TLS, signals,
// processes and other programs. They assert outcomes, never durations. `go test -short` leaves them out.
package system

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"
)

// Test marks a test as part of the real-system tier. Binary, Tool and Isolated call it.
func Test(t testing.TB) {
	t.Helper()
	if testing.Short() {
		t.Skip("real-system test")
	}
}

// Binary returns the path of the millrace binary, built from this tree with the given build tags.
// All packages share one file below bin/test, which go build leaves alone while it is up to date.
func Binary(t testing.TB, tags ...string) string {
	t.Helper()
	return program{".", "millrace", strings.Join(tags, ",")}.binary(t)
}

// Gateway is Binary for millrace-gateway.
func Gateway(t testing.TB) string {
	t.Helper()
	os.Getenv(gatewaySourcesVariable) // see cache.go
	return program{module: "gateway", name: "millrace-gateway"}.binary(t)
}

// program is a directory of a module's cmd, with build tags.
type program struct{ module, name, tags string }

func (p program) binary(t testing.TB) string {
	t.Helper()
	Test(t)
	DependOnSources()
	once, _ := builds.LoadOrStore(p, sync.OnceValues(p.build))
	path, err := once.(func() (string, error))()
	if err != nil {
		t.Fatalf("build %s: %v", p.name, err)
	}
	return path
}

var builds sync.Map // program → func() (string, error)

// startDir is the package directory, recorded before a test can change the working directory.
var startDir, startDirErr = os.Getwd()

// startEnv is the environment before a test can change it, for example HOME or PATH.
var startEnv = os.Environ()

func (p program) build() (string, error) {
	if startDirErr != nil {
		return "", startDirErr
	}
	root := startDir
	for !exists(filepath.Join(root, "cmd", "millrace", "main.go")) {
		if root == filepath.Dir(root) {
			return "", fmt.Errorf("%s is not inside the repository", startDir)
		}
		root = filepath.Dir(root)
	}
	// Test binaries of several packages run at once. A lock below bin would tie cached results to the time of the
	// last build, and the go command locks go.mod itself.
	lock, err := os.Open(filepath.Join(root, "cmd", "millrace", "main.go"))
	if err != nil {
		return "", err
	}
	defer lock.Close()
	if err := unix.Flock(int(lock.Fd()), unix.LOCK_EX); err != nil {
		return "", err
	}
	path := filepath.Join(root, "bin", "test", p.tags, p.name)
	cmd := exec.Command("go", "build", "-trimpath", "-buildvcs=false", "-ldflags=-w", "-tags", p.tags, "-o", path, "./cmd/"+p.name)
	cmd.Dir, cmd.Env = filepath.Join(root, p.module), append(startEnv[:len(startEnv):len(startEnv)], "CGO_ENABLED=0")
	if out, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("%w: %s", err, out)
	}
	return path, os.Chtimes(path, binaryTime, binaryTime)
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// Tool returns the path of the first of the named programs that is installed. Without one the test is
// skipped, so that `make test` needs only Go. With TEST_REQUIRE_TOOLS set, as in CI, it fails instead.
func Tool(t testing.TB, names ...string) string {
	t.Helper()
	Test(t)
	DependOnSources()
	for _, name := range names {
		if path, err := exec.LookPath(name); err == nil {
			return path
		}
	}
	if os.Getenv("TEST_REQUIRE_TOOLS") != "" {
		t.Fatalf("%s is not installed, and TEST_REQUIRE_TOOLS is set", names[0])
	}
	t.Skipf("%s is not installed", names[0])
	return ""
}

// Isolated runs the body of a top-level test in a process of its own. It is for tests that measure
// process-wide state: memory, allocations, goroutine stacks, descriptors or resource limits.
// The test cache does not see the files and environment variables that the body reads, so read them before the call.
func Isolated(t *testing.T, test func(t *testing.T)) {
	t.Helper()
	Test(t)
	const variable = "TEST_ISOLATED"
	if os.Getenv(variable) == t.Name() {
		test(t)
		return
	}
	args := []string{"-test.run=^" + regexp.QuoteMeta(t.Name()) + "$", "-test.v", "-test.timeout=5m"}
	for _, arg := range os.Args[1:] {
		if strings.HasPrefix(arg, "-test.gocoverdir=") {
			args = append(args, arg)
		}
	}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), self, args...)
	cmd.Dir, cmd.Env = startDir, append(os.Environ(), variable+"="+t.Name(), "GOGC=100") // many of these tests measure memory
	out, err := cmd.CombinedOutput()
	switch {
	case err == nil && bytes.Contains(out, []byte("--- SKIP: "+t.Name()+" ")):
		t.Skipf("%s", out)
	case err != nil || !bytes.Contains(out, []byte("--- PASS: "+t.Name()+" ")):
		t.Fatalf("isolated process: %v\n%s", err, out)
	}
}
