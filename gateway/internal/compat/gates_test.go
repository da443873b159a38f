//go:build compat

// Package compat_test holds the gates that keep the gateway compatible with the releases.
// docs/contributing/compatibility-gates.md describes them.
package compat_test

import (
	"flag"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/base/releases"
	"github.com/millrace-mq/millrace/internal/compat"
	"github.com/millrace-mq/millrace/internal/testenv/soak"
	"github.com/millrace-mq/millrace/internal/testenv/system"
)

const (
	testdata    = "../../../internal/compat/testdata"
	listingFile = testdata + "/gateway.txt"
)

var newest = compat.Release(releases.Latest())

var writeListing = flag.String("write-listing", "", "add the release with this version to gateway.txt")

// programs are the paths of two binaries.
type programs struct{ broker, gateway string }

func today(t *testing.T) programs { return programs{system.Binary(t), system.Gateway(t)} }

func build(t *testing.T, r compat.Release) programs {
	tree := t.TempDir()
	out, err := exec.CommandContext(t.Context(), filepath.Join(testdata, "build-release.sh"), r.Version, tree, "gateway").CombinedOutput()
	require.NoError(t, err, "%s\nThis gate needs git, tar and the commit %s.", out, r.Commit)
	return programs{filepath.Join(tree, "bin", "millrace"), filepath.Join(tree, "bin", "millrace-gateway")}
}

func eachRelease(t *testing.T, test func(*testing.T, compat.Release)) {
	for _, r := range compat.Releases {
		if r.Since("0.3.0") {
			t.Run(r.Version, func(t *testing.T) { test(t, r) })
		}
	}
}

func requireKept(t *testing.T, r compat.Release, got compat.Listing) {
	h, err := compat.ReadHistory(listingFile)
	require.NoError(t, err)
	require.NotEmpty(t, h.Of(r))
	if missing := compat.Missing(h.Of(r), got); len(missing) > 0 {
		t.Errorf("true of the release, but no longer. Change the code, not the listing:\n%s", strings.Join(missing, "\n"))
	}
}

func TestWriteListing(t *testing.T) {
	if *writeListing == "" {
		t.Skip("make-listings.sh runs it")
	}
	i := slices.IndexFunc(compat.Releases, func(r compat.Release) bool { return r.Version == *writeListing })
	require.NotEqual(t, -1, i, "the version is not in releases.txt")
	r := compat.Releases[i]
	require.NoError(t, compat.WriteListing(listingFile, r, list(t, r, build(t, r))))
}

func TestInterfacesOfTheReleaseAreKept(t *testing.T) {
	t.Parallel()
	got := list(t, newest, today(t))
	eachRelease(t, func(t *testing.T, r compat.Release) { requireKept(t, r, got) })
}

func TestProgramsOfTheReleaseWorkWithTodays(t *testing.T) {
	t.Parallel()
	eachRelease(t, func(t *testing.T, r compat.Release) {
		if r != newest && !soak.Enabled() {
			t.Skip("needs TEST_SOAK")
		}
		old, current := build(t, r), today(t)
		for name, test := range map[string]func(*testing.T){
			"released gateway":   func(t *testing.T) { requireKept(t, r, list(t, r, programs{current.broker, old.gateway})) },
			"released broker":    func(t *testing.T) { requireKept(t, r, list(t, r, programs{old.broker, current.gateway})) },
			"LZ4 frames":         func(t *testing.T) { readLZ4(t, old, current) },
			"standalone upgrade": func(t *testing.T) { upgrade(t, r, old, current, 1) },
			"rolling upgrade":    func(t *testing.T) { upgrade(t, r, old, current, 3) },
		} {
			t.Run(name, func(t *testing.T) {
				t.Parallel()
				test(t)
			})
		}
	})
}
