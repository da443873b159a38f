//go:build compat

// Package compat_test holds the gates that keep the gateway compatible with the releases.
// docs/contributing/development.md#compatibility-gates describes them.
package compat_test

import (
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/releases"
	"github.com/millrace-mq/millrace/test/compat"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

const root = "../../.."

var (
	newest   = releases.Latest()
	snapshot = compat.SnapshotIn(root, "gateway.txt")

	update       = flag.Bool("update", false, "remove the facts that the changelog names from gateway.txt")
	writeListing = flag.Bool("write-listing", false, "replace gateway.txt with the listing of the newest release")
)

// programs are the paths of two binaries.
type programs struct{ broker, gateway string }

func today(t *testing.T) programs { return programs{system.Binary(t), system.Gateway(t)} }

// buildRelease builds the programs of the newest release.
func buildRelease(t *testing.T) programs {
	tree := t.TempDir()
	out, err := exec.CommandContext(t.Context(), root+"/test/compat/testdata/build-release.sh", newest.Version, tree, "gateway").CombinedOutput()
	require.NoError(t, err, "%s\nThis gate needs git, tar and the commit %s.", out, newest.Commit)
	return programs{filepath.Join(tree, "bin", "millrace"), filepath.Join(tree, "bin", "millrace-gateway")}
}

// requireKept requires that the programs have every fact of the snapshot. make compat-diff selects the tests that call
// it by their names, which end in Kept.
func requireKept(t *testing.T, p programs) {
	if err := snapshot.Check(list(t, p), *update); err != nil {
		t.Error(err)
	}
}

func TestWriteListing(t *testing.T) {
	if !*writeListing {
		t.Skip("make-listings.sh runs it")
	}
	require.NoError(t, os.WriteFile(snapshot.File, []byte(list(t, buildRelease(t)).String()), 0o644))
}

func TestInterfacesOfTheReleaseAreKept(t *testing.T) {
	t.Parallel()
	requireKept(t, today(t))
}

func TestProgramsOfTheReleaseWorkWithTodays(t *testing.T) {
	t.Parallel()
	old, current := buildRelease(t), today(t)
	for name, test := range map[string]func(*testing.T){
		"interfaces of the released gateway are kept": func(t *testing.T) { requireKept(t, programs{current.broker, old.gateway}) },
		"interfaces on the released broker are kept":  func(t *testing.T) { requireKept(t, programs{old.broker, current.gateway}) },

		"standalone upgrade": func(t *testing.T) { upgrade(t, old, current, 1) },
		"rolling upgrade":    func(t *testing.T) { upgrade(t, old, current, 3) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t)
		})
	}
}
