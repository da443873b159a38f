package compat

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const sampleAPI = `
const Limit = 10
var Default Options
type Options struct { Name string; Size int; embedded; secret int }
type embedded struct{ Promoted bool }
func (Options) Valid() bool { return true }
type Reader interface{ Read(p []byte) (int, error) }
type Level uint8
type Box[T any] struct{ Value T }
type Settings = Options
type handle struct{}
func (*handle) Close() error { return nil }
func Open(o *Options, levels ...Level) *handle { return nil }
`

type onlyImport struct{ p *types.Package }

func (i onlyImport) Import(string) (*types.Package, error) { return i.p, nil }

// checked type-checks the package "p", which may use the package "internal/moved".
func checked(t *testing.T, source, moved string) []*types.Package {
	t.Helper()
	var last *types.Package
	for _, p := range []struct{ path, source string }{
		{"internal/moved", "package moved\nconst Used = 0\n" + moved},
		{"p", "package p\nimport \"" + Module + "/internal/moved\"\nconst _ = moved.Used\n" + source},
	} {
		files := token.NewFileSet()
		file, err := parser.ParseFile(files, "p.go", p.source, 0)
		require.NoError(t, err)
		last, err = (&types.Config{Importer: onlyImport{last}}).Check(Module+"/"+p.path, files, []*ast.File{file}, nil)
		require.NoError(t, err)
	}
	return []*types.Package{last}
}

func TestAPIGateTellsBreakingChangesFromCompatibleOnes(t *testing.T) {
	const (
		options = "type Options struct { Name string; Size int; embedded; secret int }\ntype embedded struct{ Promoted bool }\nfunc (Options) Valid() bool { return true }"
		box     = "type Box[T any] struct{ Value T }"
	)
	release := Parse(API(checked(t, sampleAPI, ""), nil).String())
	for name, c := range map[string]struct{ from, to, moved, missing string }{
		"new function":         {from: "const Limit", to: "func New() {}\nconst Limit"},
		"new field":            {from: "Size int;", to: "Size int; More bool;"},
		"new method":           {from: "type Level uint8", to: "type Level uint8\nfunc (Level) String() string { return \"\" }"},
		"renamed parameter":    {from: "p []byte", to: "buffer []uint8"},
		"private field":        {from: "secret int", to: "other string"},
		"type moved":           {from: options, to: "type Options = moved.Config", moved: strings.ReplaceAll(options, "Options", "Config")},
		"type renamed":         {from: "type Level uint8", to: "type Grade uint8\ntype Level = Grade"},
		"generic type moved":   {from: box, to: "type Box[T any] = moved.Box[T]", moved: box},
		"private type aliased": {from: "type handle struct{}", to: "type handle struct{}\ntype Handle = handle"},

		"removed name":      {from: "const Limit = 10", missing: "const p.Limit untyped int = 10"},
		"constant value":    {from: "= 10", to: "= 11", missing: "const p.Limit untyped int = 10"},
		"constant type":     {from: "Limit =", to: "Limit int =", missing: "const p.Limit untyped int = 10"},
		"variable type":     {from: "Default Options", to: "Default *Options", missing: "var p.Default p.Options"},
		"removed field":     {from: "Name string;", missing: "field p.Options.Name string"},
		"field type":        {from: "Size int", to: "Size int64", missing: "field p.Options.Size int"},
		"promoted field":    {from: "Promoted bool", missing: "promoted p.Options.Promoted bool"},
		"incomparable":      {from: "secret int", to: "secret []int", missing: "comparable p.Options"},
		"removed method":    {from: "Valid()", to: "valid()", missing: "method (*p.Options) Valid() (bool)\nmethod (p.Options) Valid() (bool)"},
		"pointer receiver":  {from: "(Options) Valid", to: "(*Options) Valid", missing: "method (p.Options) Valid() (bool)"},
		"signature":         {from: "...Level", to: "[]Level", missing: "func p.Open(*p.Options, []p.Level...) (*~handle)"},
		"underlying type":   {from: "Level uint8", to: "Level uint16", missing: "type p.Level uint8"},
		"constraint":        {from: "[T any]", to: "[T comparable]", missing: "type p.Box [interface{}]struct"},
		"alias made a type": {from: "Settings = Options", to: "Settings Options", missing: "alias p.Settings = p.Options"},
		"private type":      {from: "Close()", to: "Stop()", missing: "method (*~handle) Close() (error)"},
		"interface method":  {from: "(int, error) }", to: "(int, error); Close() }", missing: "type p.Reader interface{Read([]uint8) (int, error)}"},
		"interface sealed":  {from: "(int, error) }", to: "(int, error); seal() }", missing: "type p.Reader interface{Read([]uint8) (int, error)}"},
		"moved and changed": {from: options, to: "type Options = moved.Options", moved: strings.Replace(options, "Name string;", "", 1), missing: "field p.Options.Name string"},
	} {
		require.Contains(t, sampleAPI, c.from, name)
		today := API(checked(t, strings.Replace(sampleAPI, c.from, c.to, 1), c.moved), release)
		require.Equal(t, c.missing, strings.Join(Missing(release, today), "\n"), name)
	}
}

func TestAPIOmitsTheMembersOfTheBrokersOwnTypes(t *testing.T) {
	api := promised(t, "api.txt").String()
	require.Contains(t, api, "field broker.Options.UpgradeHold string")
	require.Contains(t, api, "field broker/brokertest.Broker.Broker *~Broker")
	require.NotContains(t, api, "method (*~Broker)")
}

func TestAPIHasOnlyWhatApplicationsUseOfProtocol(t *testing.T) {
	const source = `package protocol
		type Position int
		const Start Position = 0
		func At(int) Position { return 0 }
		type Setting struct{ From Position }
		const MaxID = 1

		type Opcode int
		const OpHello Opcode = 1
		func ParseOpcode(string) (Opcode, error) { return 0, nil }
		const HeaderSize = 2`
	files := token.NewFileSet()
	file, err := parser.ParseFile(files, "p.go", source, 0)
	require.NoError(t, err)
	p, err := new(types.Config).Check(Module+"/protocol", files, []*ast.File{file}, nil)
	require.NoError(t, err)

	api := API([]*types.Package{p}, nil).String()
	for _, kept := range []string{"const protocol.MaxID", "field protocol.Setting.From", "const protocol.Start", "func protocol.At"} {
		require.Contains(t, api, kept)
	}
	require.NotContains(t, api, "Opcode")
	require.NotContains(t, api, "HeaderSize")
}

func TestTypeThatGoHasMovedKeepsItsFormerName(t *testing.T) {
	jsontext := types.NewPackage("encoding/json/jsontext", "jsontext")
	value := types.NewNamed(types.NewTypeName(token.NoPos, jsontext, "Value", nil), types.NewSlice(types.Typ[types.Byte]), nil)
	require.Equal(t, "encoding/json.RawMessage", new(api).text(value))
}
