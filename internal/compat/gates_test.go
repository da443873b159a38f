package compat

import (
	"fmt"
	"go/types"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/metrics"
	"github.com/millrace-mq/millrace/internal/testenv/system"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/annotate"
)

const root = "../.."

var oldest, newest = Releases[0], Releases[len(Releases)-1]

// eachRelease runs a subtest for each release.
func eachRelease(t *testing.T, test func(*testing.T, Release)) {
	for _, r := range Releases {
		t.Run(r.Version, func(t *testing.T) { test(t, r) })
	}
}

// releasesSince returns the release with a version and the later ones.
func releasesSince(version string) []Release {
	return slices.DeleteFunc(slices.Clone(Releases), func(r Release) bool { return !r.Since(version) })
}

// listed reads a file in testdata that has only facts, without releases.
func listed(t *testing.T, name string) Listing {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("testdata", name))
	require.NoError(t, err)
	return Parse(string(text))
}

// released reads a listing of a release.
func released(t *testing.T, r Release, name string) Listing {
	t.Helper()
	h, err := ReadHistory(filepath.Join("testdata", name))
	require.NoError(t, err)
	l := h.Of(r)
	require.Greater(t, len(l), 100, "%s is nearly empty", name)
	return l
}

// reportAny fails the test if there are lines, and prints them unindented below the advice, ready to be copied.
func reportAny(t *testing.T, advice string, lines []string) {
	t.Helper()
	if len(lines) > 0 {
		fmt.Printf("\n%s: %s\n\n%s\n\n", t.Name(), advice, strings.Join(lines, "\n"))
		t.Error("see the lines above, and docs/contributing/compatibility-gates.md")
	}
}

func requireNone(t *testing.T, missing []string) {
	t.Helper()
	reportAny(t, "true of the release, but not of this tree. Keep the old name, and do not edit the listing:", missing)
}

var publicPackages = sync.OnceValues(func() ([]*types.Package, error) {
	system.DependOnSources()
	return LoadPackages(root)
})

func TestGoAPIOfTheReleaseIsKept(t *testing.T) {
	packages, err := publicPackages()
	require.NoError(t, err)
	eachRelease(t, func(t *testing.T, r Release) {
		release := released(t, r, "api.txt")
		missing := Missing(release, API(packages, release))
		requireNone(t, slices.DeleteFunc(missing, func(fact string) bool { return slices.Contains(internalFacts, fact) }))
	})
}

func TestAdditionsToTheGoAPIAreListed(t *testing.T) {
	packages, err := publicPackages()
	require.NoError(t, err)
	const file = "internal/compat/testdata/api-added.txt"
	got := CheckAdditions(packages, released(t, newest, "api.txt"), listed(t, filepath.Base(file)))
	reportAny(t, "these additions expose an internal type, and cannot be listed. Unexport them, or use a public type:", got.Exposing)
	reportAny(t, "the Go API has grown. Unexport what programs do not need, and append the other lines to "+file+":", got.Unlisted)
	reportAny(t, "applications do not need these packages. Move the additions to an internal package, or end their lines in "+file+` with " // REASON":`, got.Unexplained)
	reportAny(t, "these are not additions to the Go API. Remove the lines from "+file+":", got.Stale)
}

// internalFacts of 0.1.0 no longer hold, because client.Record is a defined type instead of an alias. They describe the
// internal queue.Delivery, which appears only inside the argument of a client.QueueOption. No exported name has or
// returns a value of that type. The same facts about client.Delivery are checked.
var internalFacts = []string{
	"field ~Delivery.Record client.Record",
	"method (*~Delivery) Clone() (*client.Record)",
}

func TestConfigurationMetricsAndProtocolOfTheReleaseAreKept(t *testing.T) {
	eachRelease(t, func(t *testing.T, r Release) { requireNone(t, Missing(released(t, r, "tables.txt"), Tables())) })
}

func TestJSONFieldsOfTheReleaseAreKept(t *testing.T) {
	today, err := Records(system.Repository(root))
	require.NoError(t, err)
	eachRelease(t, func(t *testing.T, r Release) {
		reportAny(t, "these records of the release have changed. If one has only gained fields, append its line to internal/compat/testdata/records-grown.txt:",
			MissingRecords(released(t, r, "records.txt"), listed(t, "records-grown.txt"), today))
	})
}

// replace changes a value until the test ends.
func replace[T any](t *testing.T, at *T, with T) {
	before := *at
	*at = with
	t.Cleanup(func() { *at = before })
}

func TestTablesGateFailsOnAChangedRow(t *testing.T) {
	release := released(t, newest, "tables.txt")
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

func TestRecordsGateFailsOnARenamedField(t *testing.T) {
	list := func(source string) Listing {
		l, err := Records(fstest.MapFS{"p/p.go": {Data: []byte("package p\n" + strings.ReplaceAll(source, "'", "`"))}})
		require.NoError(t, err)
		return l
	}
	const source = `type a struct{ X int 'json:"x"'; Y int 'json:"y,omitempty"' }
type b struct{ X int 'json:"x"'; Y int 'json:"y"'; W int 'json:"w"' }
func f() { c.Rows("topic", "bytes"); columns := []string{"left", "right"} }`
	grown := Listing{"x y": true, "bytes topic": true}
	for _, c := range []struct{ from, to, missing string }{
		{"type a", "type renamed", ""},
		{"struct{", `struct{ Z int 'json:"z"';`, ""},
		{`"bytes"`, `"bytes", "state"`, ""},
		{`"y,`, `"why,`, "x y"},
		{`"x"`, `"-"`, "x y"},
		{`, "bytes"`, "", "bytes topic"},
		{`"left"`, `"first"`, "left right"},
		{`"left", "right"}`, `"first", "right"}; c.Rows("left", "right", "unrelated")`, "left right"},
	} {
		require.Equal(t, c.missing, strings.Join(MissingRecords(list(source), grown, list(strings.Replace(source, c.from, c.to, 1))), "\n"), c)
	}
}
