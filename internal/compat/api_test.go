package compat

import (
	"fmt"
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

func TestAPIGateWantsAdditionsListedAndRefusesInternalTypes(t *testing.T) {
	const (
		source = "type Message = moved.Message\ntype Options struct{ Hook moved.Hook }\n"
		moved  = "type Message struct{}\ntype Hook struct{ State State }\ntype State int\ntype Secret struct{}\n"
	)
	replace(t, &applicationPackages, []string{"p"})
	release := API(checked(t, source, moved), nil)
	for name, c := range map[string]struct {
		public, internal string
		listed           string
		want             Additions
	}{
		"nothing new":              {},
		"unlisted":                 {public: "func New() {}", want: Additions{Unlisted: []string{"func p.New()"}}},
		"listed":                   {public: "func New() {}", listed: "func p.New()"},
		"listed, then removed":     {listed: "func p.New()", want: Additions{Stale: []string{"func p.New()"}}},
		"released public name":     {public: "func Send(Message) {}", listed: "func p.Send(p.Message)"},
		"method of a leaked type":  {internal: "func (*Hook) Get() State { return 0 }", want: Additions{Unlisted: []string{"method (*~Hook) Get() (~State)"}}},
		"public type of same name": {public: "type State bool", listed: "alias p.State = ~State\ntype ~State bool // needed"},
		"leaked type": {public: "var Default moved.Hook", listed: "var p.Default ~Hook",
			want: Additions{Exposing: []string{"var p.Default ~Hook (exposes internal/moved.Hook)"}}},
		"new alias": {public: "type Token = moved.Secret", listed: "type p.Token struct\ncomparable p.Token",
			want: Additions{Exposing: []string{"type p.Token struct (exposes internal/moved.Secret)"}}},
		"through a leaked type": {internal: "func (*Hook) Keys() []Secret { return nil }", listed: "comparable ~Secret // needed",
			want: Additions{Exposing: []string{"method (*~Hook) Keys() ([]~Secret) (exposes internal/moved.Secret)", "type ~Secret struct (exposes internal/moved.Secret)"}}},
	} {
		got := CheckAdditions(checked(t, source+c.public, moved+c.internal), release, Parse(c.listed))
		require.Equal(t, fmt.Sprintf("%+v", c.want), fmt.Sprintf("%+v", got), name)
	}
}

func TestAPIGateWantsAReasonOutsideApplicationPackages(t *testing.T) {
	for path, needsReason := range map[string]bool{
		"": false, "/client": false, "/protocol": false, "/broker/brokertest": false,
		"/broker": true, "/protocol/operate": true, "/cmd/millrace/added": true,
	} {
		p := types.NewPackage(Module+path, "millrace")
		release := API([]*types.Package{p}, nil)
		p.Scope().Insert(types.NewVar(token.NoPos, p, "Added", types.Typ[types.Int]))
		check := func(line string) Additions { return CheckAdditions([]*types.Package{p}, release, Parse(line)) }
		fact := check("").Unlisted[0]
		for _, line := range []string{fact, fact + " // "} {
			require.Equal(t, needsReason, len(check(line).Unexplained) > 0, line)
		}
		require.Equal(t, fmt.Sprint(Additions{}), fmt.Sprint(check(fact+" // a new configuration key")))
	}
}

func TestTypeThatGoHasMovedKeepsItsFormerName(t *testing.T) {
	jsontext := types.NewPackage("encoding/json/jsontext", "jsontext")
	value := types.NewNamed(types.NewTypeName(token.NoPos, jsontext, "Value", nil), types.NewSlice(types.Typ[types.Byte]), nil)
	require.Equal(t, "encoding/json.RawMessage", new(api).text(value))
}
