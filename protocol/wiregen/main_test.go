package main

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/require"
)

// The tests of package protocol run the generated codecs against the golden vectors. These test the generator itself.

func TestGeneratedFilesAreCurrent(t *testing.T) {
	outdated, err := changes(os.DirFS("../.."))
	require.NoError(t, err)
	require.Empty(t, slices.Sorted(maps.Keys(outdated)), "run make generate")
}

const sampleDir = "protocol/sample"

// treeWith returns a module with the source of package sample, in which ' stands for a backquote.
func treeWith(source string) fstest.MapFS {
	head := "package sample\nimport \"" + modulePath + "/protocol\"\n"
	return fstest.MapFS{
		sampleDir + "/sample.go": {Data: []byte(head + strings.ReplaceAll(source, "'", "`"))},
		"protocol/protocol.go": {Data: []byte("package protocol\ntype Code uint16\n" +
			"type Checked struct{ N uint8 }\nfunc (m *Checked) afterDecode(*cursor) {}\n" +
			"type Few struct{ List []Code `wire:\"max=few\"` }\n" +
			"type Codes struct{ List []Code `wire:\"max=MaxCodes\"` }")},
	}
}

const sample = `
// Report is the state of
// some tasks.
//
// This paragraph is not in the reference.
//
//wire:message name=TaskReport,label=TASK reply
type Report struct {
	ID      uint64 // of the report
	Timeout time.Duration
	Tasks   []Task 'wire:"max=MaxTasks"'
	Codes   protocol.Codes 'wire:"prefix=last"'
	Cached  map[int]int 'wire:"-"'
	private chan int
}

type Task struct {
	// Status is why it ended.
	Status protocol.Code 'wire:"means=code"'
	Name   string
	Urgent bool 'wire:"flag"' // it is urgent
	Late   bool 'wire:"flag"' // it is late
}

const sizeWithOneTask = minSizeReport + minSizeTask

func (m *Report) AppendTo(dst []byte) []byte { return nil }
func (m *Report) afterDecode(f *protocol.Fields) {}
`

func TestOneDeclarationGivesCodecLayoutAndFuzzTarget(t *testing.T) {
	files, err := changes(treeWith(sample))
	require.NoError(t, err)
	require.Len(t, files, 3)
	for name, parts := range map[string][]string{
		sampleDir + "/" + codecFile: {
			"const minSizeReport = 20 ",
			"const minSizeTask = 5 ",
			"dst = binary.BigEndian.AppendUint32(dst, uint32(m.Timeout.Milliseconds()))",
			"r.Count(MaxTasks, 5)",
			"r.Count(protocol.MaxCodes, 2)",
			"itemI.Status = protocol.Code(r.U16())",
			"itemI.Late = flags&2 != 0",
			"m.afterDecode(r)\n\treturn r.Done(\"TASK reply\")",
		},
		layoutFile: {`
	{"TaskReport", "the state of some tasks", []MessageField{
		{"id", "u64", "", "of the report", nil},
		{"timeoutMillis", "u32", "", "", nil},
		{"tasks", "list", "", "", []MessageField{
			{"status", "u16", "code", "why it ended", nil},
			{"name", "str", "", "", nil},
			{"flags", "u8", "", "1: it is urgent; 2: it is late", nil},
		}},
		{"lastList", "list", "", "", []MessageField{
			{"item", "u16", "", "", nil},
		}},
	}},`},
		fuzzFile: {`"TaskReport": new(sample.Report)`, "func FuzzTaskReport("},
	} {
		require.Regexp(t, `^// Code generated .* DO NOT EDIT\.\n`, string(files[name]))
		for _, part := range parts {
			require.Contains(t, string(files[name]), part)
		}
	}
	require.NotContains(t, string(files[sampleDir+"/"+codecFile]), "AppendTo", "the hand-written method takes its place")
}

func TestOnlyANestedMessageGetsAnUnexportedDecoder(t *testing.T) {
	files, err := changes(treeWith(`
//wire:message unlisted
type Outer struct{ Items []Item 'wire:"max=2"' }

type Item struct{ Inner Inner }

//wire:message unlisted
type Inner struct{ N uint8 }

//wire:message unlisted,nested
type ByHand struct{ N uint8 }
`))
	require.NoError(t, err)
	text := string(files[sampleDir+"/"+codecFile])
	require.Contains(t, text, "dst = itemI.Inner.AppendTo(dst)")
	require.Contains(t, text, "itemI.Inner.decode(r)")
	require.Contains(t, text, "func (m *Inner) decode(")
	require.Contains(t, text, "func (m *ByHand) decode(")
	require.NotContains(t, text, "func (m *Outer) decode(")
	require.NotContains(t, text, "appendTo")
}

func TestRunRepairsAndRemovesGeneratedFiles(t *testing.T) {
	const abandoned = "protocol/abandoned/" + codecFile
	tree := treeWith(sample)
	for _, name := range []string{sampleDir + "/" + codecFile, layoutFile, abandoned} {
		tree[name] = &fstest.MapFile{Data: []byte("<<<<<<< a merge conflict")}
	}
	dir := t.TempDir()
	require.ErrorContains(t, run(dir), "in the root of the module")
	require.NoError(t, os.CopyFS(dir, tree))
	outdated, err := changes(os.DirFS(dir))
	require.NoError(t, err)
	require.Len(t, outdated, 4)

	require.NoError(t, run(dir))
	outdated, err = changes(os.DirFS(dir))
	require.NoError(t, err)
	require.Empty(t, outdated)
	require.NoFileExists(t, filepath.Join(dir, abandoned))
}

func TestInvalidDeclarationsAreRefused(t *testing.T) {
	const head = "// M is a message.\n//wire:message\n"
	with := func(fields string) string { return head + "type M struct{ " + fields + " }\n" }
	for _, c := range []struct{ source, want string }{
		{with("N int"), "sample.go:5:18: the type int has no encoding"},
		{with("P *M"), "the type *M has no encoding"},
		{with("T time.Time"), "the type time.Time has no encoding"},
		{with("T protocol.Missing"), "the type protocol.Missing has no encoding"},
		{with("L []uint32"), "a slice needs the option max"},
		{with("A [2]uint32"), "an array needs the option item"},
		{with(`L []struct{ N uint8 } 'wire:"max=1"'`), "the items need a named type"},
		{with(`L []M 'wire:"max=1"'`), "M contains itself"},
		{with(`L []uint8 'wire:"max=1,omit=X"'`), "no field X to omit"},
		{with(`L []uint8 'wire:"max=1,rename=X y"'`), "no field X to rename"},
		{with(`N uint8 'wire:"maximum=1"'`), `invalid option "maximum=1"`},
		{with(`N uint8 'wire:"name"'`), `invalid option "name"`},
		{with(`N uint8 'wire:"name="'`), `invalid option "name="`},
		{with(`N uint8 'wire:max=1'`), "malformed tag"},
		{with(`S string 'wire:"max=1"'`), "the option max does not apply to the type of S"},
		{with("C protocol.Checked"), "cannot call the hand-written codec of Checked"},
		{with("F protocol.Few"), "cannot use the unexported limit few"},
		{with("n uint8"), "no exported field"},
		{head + "type M uint8", "must be a struct or a slice"},
		{head + "func F() {}", "belongs in the comment of a type"},
		{head + "//wire:part\ntype M struct{ N uint8 }", "belongs in the comment of a type, once"},
		{"//wire:mesage\ntype M struct{ N uint8 }", `unknown directive "mesage"`},
		{"//wire:message fast\ntype M struct{ N uint8 }", `invalid option "fast"`},
		{"//wire:message\ntype M struct{ N uint8 }", "sample.M needs a comment"},
		{"//wire:part as=protocol\ntype M struct{ N uint8 }", "needs the methods appendTo and decode"},
		{with("N uint8") + "// O is another.\n//wire:part name=m\ntype O struct{ N uint8 }", "have the same layout name"},
	} {
		_, err := changes(treeWith(c.source))
		require.ErrorContains(t, err, c.want, c.source)
	}
}
