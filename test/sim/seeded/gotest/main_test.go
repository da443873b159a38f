package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

// installedGo returns the installed toolchain. If the changes do not fit it, the test fails in CI and is skipped elsewhere.
func installedGo(t *testing.T) installation {
	system.Test(t)
	installed, err := goCommand{program: "go"}.installation()
	require.NoError(t, err)
	_, err = changedFiles(installed.Root, installed.Version)
	if err != nil && os.Getenv("TEST_REQUIRE_TOOLS") == "" {
		t.Skip(err)
	}
	require.NoError(t, err)
	return installed
}

// runProbe runs gotest on a module whose test prints whether it has the changed runtime, and returns all output.
func runProbe(t *testing.T, args ...string) (string, error) {
	dir := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(dir, "go.mod"), []byte("module probe\ngo 1.27\n"), 0o600))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "probe_test.go"), []byte(`package probe
import "testing"
func TestProbe(t *testing.T) {
	_, ok := any(t).(interface{ SeedRuntime(uint64) func() })
	t.Log("seeded:", ok)
	if testing.Short() {
		t.Fail()
	}
}`), 0o600))
	var out strings.Builder
	err := run(append([]string{"-C", dir, "-v", "-vet=off", "-count=1"}, args...), &out, &out)
	return out.String(), err
}

func TestTestsGetTheChangedRuntime(t *testing.T) {
	installedGo(t)
	out, err := runProbe(t)
	require.NoError(t, err, out)
	assert.Contains(t, out, "seeded: true")
	assert.NotContains(t, out, "do not replay")

	_, err = runProbe(t, "-short")
	var exit *exec.ExitError
	require.ErrorAs(t, err, &exit)
	assert.Equal(t, 1, exit.ExitCode())
}

func TestToolchainInTheModuleCache(t *testing.T) {
	installed := installedGo(t)
	cache := t.TempDir()
	root := filepath.Join(cache, "toolchain")
	require.NoError(t, os.Symlink(installed.Root, root))
	t.Setenv("GOMODCACHE", cache)
	t.Setenv("GOROOT", root)
	t.Setenv("GOFLAGS", "-trimpath") // so that the other path does not recompile the standard library
	out, err := runProbe(t)
	require.NoError(t, err, out)
	assert.Contains(t, out, "seeded: true")
}

func TestChangesThatDoNotFitLeaveTheOrdinaryRuntime(t *testing.T) {
	installedGo(t)
	for reason, misfit := range map[string]change{
		"0 times instead of 1": {"runtime/proc.go", 1, "func absent()", ""},
		"no such file":         {"runtime/absent.go", 1, "package", ""},
		"does not compile":     after("testing/seeded.go", "package testing", "; absent"),
	} {
		t.Run(reason, func(t *testing.T) {
			original := changes
			defer func() { changes = original }()
			changes = append(changes, misfit)
			out, err := runProbe(t)
			require.NoError(t, err, out)
			assert.Contains(t, out, "seeds do not replay")
			assert.Contains(t, out, reason)
			assert.Contains(t, out, "seeded: false")
		})
	}
}

func TestOtherReleasesOfGoAreRefused(t *testing.T) {
	_, err := changedFiles(installedGo(t).Root, "go1.99.0")
	assert.ErrorContains(t, err, "are for "+goRelease)
}
