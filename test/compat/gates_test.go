package compat

import (
	"flag"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/metrics"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/annotate"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

const root = "../.."

var newest = Releases[len(Releases)-1]

var update = flag.Bool("update", false, "remove the facts that the changelog names from the snapshots")

// releasesSince returns the release with a version and the later ones.
func releasesSince(version string) []Release {
	return slices.DeleteFunc(slices.Clone(Releases), func(r Release) bool { return !r.Since(version) })
}

// promised reads a snapshot.
func promised(t *testing.T, name string) Listing {
	t.Helper()
	l, err := SnapshotIn(root, name).Read()
	require.NoError(t, err)
	require.Greater(t, len(l), 100, "%s is nearly empty", name)
	return l
}

// requireKept requires that a listing has every fact of a snapshot. make compat-diff selects the tests that call it by
// their names, which end in Kept.
func requireKept(t *testing.T, name string, today Listing) {
	t.Helper()
	if err := SnapshotIn(root, name).Check(today, *update); err != nil {
		t.Error(err)
	}
}

func TestGoAPIOfTheReleaseIsKept(t *testing.T) {
	system.DependOnSources()
	packages, err := LoadPackages(root)
	require.NoError(t, err)
	requireKept(t, "api.txt", API(packages, promised(t, "api.txt")))
}

func TestConfigurationMetricsAndProtocolOfTheReleaseAreKept(t *testing.T) {
	requireKept(t, "tables.txt", Tables())
}

// replace changes a value until the test ends.
func replace[T any](t *testing.T, at *T, with T) {
	before := *at
	*at = with
	t.Cleanup(func() { *at = before })
}

func TestTablesGateFailsOnAChangedRow(t *testing.T) {
	release := Tables()
	hello := annotate.MessageByName("Hello")
	for want, change := range map[string]func(t *testing.T){
		"metric millrace_ready ":             func(t *testing.T) { replace(t, &metrics.Ready.Name, "millrace_up") },
		"metric millrace_group_lag_records ": func(t *testing.T) { replace(t, &metrics.GroupLag.Labels, []string{"group", "topic", "partition"}) },
		"opcode HELLO 0x01":                  func(t *testing.T) { replace(t, &protocol.Opcodes, protocol.Opcodes[1:]) },
		"opcode STATS needs describe":        func(t *testing.T) { replace(t, &protocol.OpStats.Spec().Right, protocol.RightAdmin) },
		"error " + protocol.Errors[1].Name:   func(t *testing.T) { replace(t, &protocol.Errors[1].Code, 999) },
		"setting partitions ":                func(t *testing.T) { replace(t, &protocol.SettingPartitions.Spec().Default, 2) },
		"message Hello:": func(t *testing.T) {
			replace(t, &hello.Fields, append([]annotate.MessageField{{Name: "extra", Type: "u8"}}, hello.Fields...))
		},
	} {
		t.Run(want, func(t *testing.T) {
			change(t)
			require.Contains(t, strings.Join(Missing(release, Tables()), "\n"), want)
		})
	}
}
