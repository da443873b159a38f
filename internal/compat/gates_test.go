package compat

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/metrics"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/annotate"
)

const root = "../.."

// released reads a listing of the release.
func released(t *testing.T, name string) Listing {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("testdata", name))
	require.NoError(t, err)
	l := Parse(string(text))
	require.Greater(t, len(l), 100, "%s is nearly empty", name)
	return l
}

func requireNone(t *testing.T, missing []string) {
	t.Helper()
	if len(missing) > 0 {
		t.Fatalf("true of the release, but not of this tree; keep the old name and do not edit the listing (docs/compatibility.md):\n%s", strings.Join(missing, "\n"))
	}
}

func TestGoAPIOfTheReleaseIsKept(t *testing.T) {
	packages, err := LoadPackages(root)
	require.NoError(t, err)
	release := released(t, "api.txt")
	missing := Missing(release, API(packages, release))
	requireNone(t, slices.DeleteFunc(missing, func(fact string) bool { return slices.Contains(internalFacts, fact) }))
}

// internalFacts no longer hold, because client.Record is a defined type instead of an alias. They describe the
// internal queue.Delivery, which appears only inside the argument of a client.QueueOption. No exported name has or
// returns a value of that type. The same facts about client.Delivery are checked.
var internalFacts = []string{
	"field ~Delivery.Record client.Record",
	"method (*~Delivery) Clone() (*client.Record)",
}

func TestConfigurationMetricsAndProtocolOfTheReleaseAreKept(t *testing.T) {
	requireNone(t, Missing(released(t, "tables.txt"), Tables()))
}

func TestJSONFieldsOfTheReleaseAreKept(t *testing.T) {
	today, err := Records(os.DirFS(root))
	require.NoError(t, err)
	grown, err := os.ReadFile(filepath.Join("testdata", "records-grown.txt"))
	require.NoError(t, err)
	missing := MissingRecords(released(t, "records.txt"), Parse(string(grown)), today)
	if len(missing) > 0 {
		t.Log("if a record has only gained fields, copy its line to testdata/records-grown.txt")
	}
	requireNone(t, missing)
}

// replace changes a value until the test ends.
func replace[T any](t *testing.T, at *T, with T) {
	before := *at
	*at = with
	t.Cleanup(func() { *at = before })
}

func TestTablesGateFailsOnAChangedRow(t *testing.T) {
	release := released(t, "tables.txt")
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
