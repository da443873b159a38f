package compat

import (
	"bytes"
	"cmp"
	"fmt"
	"go/importer"
	"go/token"
	"go/types"
	"io"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
)

// Module is the path of the module whose API is listed.
const Module = "github.com/millrace-mq/millrace"

// promisedPackages are those that the manual shows to applications, and those whose types they expose.
var promisedPackages = []string{".", "./client", "./client/outbox", "./protocol", "./protocol/access", "./broker/brokertest", "./broker", "./broker/server"}

// onlyName has the packages of which one name is promised, because brokertest.Options exposes it.
var onlyName = map[string]string{"broker": "Options", "broker/server": "Options"}

// documentedNames has the packages that mostly serve the broker and the clients themselves. Of those, the types that the
// other packages expose are promised, with their constants, variables and constructors. So are these names, which the
// manual, the examples or the doc comments of the other packages show.
var documentedNames = map[string][]string{
	"protocol": {
		"AllPartitions", "DeadLetterSuffix", "Error", "LagUnknownMillis", "LagUnreadable", "MaxDelay", "MaxGroupTopics",
		"MaxID", "MaxReason", "MaxResult", "MaxSubscriptionPartitions", "NoDeadLetter", "NoFilter", "NoStop",
		"QueueAscending", "QueueCounts", "RememberedBatches", "Setting",
		"ValidTopic", // the released versions of the module client/tracing call it
	},
	"protocol/access": {"MaxRules"},
}

// brokersSide matches the packages that implement the broker. Options lead to their types, whose members are not promised.
var brokersSide = regexp.MustCompile(`^(internal/)?(broker|cluster|format|node|storage)(/|$)`)

// LoadPackages returns the promised packages of the module in root, as built for Linux.
func LoadPackages(root string) ([]*types.Package, error) {
	cmd := exec.Command("go", "list", "-export", "-deps", "-trimpath", "-buildvcs=false", "-f", "{{.ImportPath}}\t{{.DepOnly}}\t{{.Export}}")
	cmd.Args = append(cmd.Args, promisedPackages...)
	var stderr bytes.Buffer
	cmd.Dir, cmd.Stderr, cmd.Env = root, &stderr, append(os.Environ(), "GOOS=linux")
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("go list: %w: %s", err, &stderr)
	}
	exports := make(map[string]string)
	var public []string
	for line := range strings.Lines(string(out)) {
		fields := strings.Split(strings.TrimSuffix(line, "\n"), "\t")
		path, isDependency, export := fields[0], fields[1] == "true", fields[2]
		exports[path] = export
		if !isDependency {
			public = append(public, path)
		}
	}
	slices.Sort(public)
	from := importer.ForCompiler(token.NewFileSet(), "gc", func(path string) (io.ReadCloser, error) { return os.Open(exports[path]) })
	packages := make([]*types.Package, len(public))
	for i, path := range public {
		if packages[i], err = from.Import(path); err != nil {
			return nil, err
		}
	}
	return packages, nil
}

func inModule(path string) bool { return path == Module || strings.HasPrefix(path, Module+"/") }

// API lists the promised API of packages. A type is listed under the name that the release's listing has for it,
// wherever it is declared now; release is nil when the release itself is listed.
func API(packages []*types.Package, release Listing) Listing {
	a := &api{facts: Listing{}, names: make(map[*types.TypeName]string), found: make(map[*types.TypeName]bool)}
	a.nameTypes(packages, typeNames(release))
	companions := make(map[*types.TypeName][]types.Object) // promised only if the API reaches the type
	for _, p := range packages {
		a.facts.add("package %s %s", shortPath(p), p.Name())
		documented, inPart := documentedNames[shortPath(p)]
		for _, o := range exported(p) {
			if !inPart || slices.Contains(documented, o.Name()) {
				a.object(o)
			} else if t := typeServedBy(o); t != nil {
				companions[t] = append(companions[t], o)
			}
		}
	}
	for i := 0; i < len(a.reached); i++ { // describing a type may reach further ones
		o := a.reached[i].Obj()
		if a.names[o] != "" || !brokersSide.MatchString(shortPath(o.Pkg())) {
			a.describe(a.reached[i])
		}
		for _, companion := range companions[o] {
			a.object(companion)
		}
	}
	return a.facts
}

type api struct {
	facts   Listing
	names   map[*types.TypeName]string
	reached []*types.Named // the defined types of this module that the API uses
	found   map[*types.TypeName]bool
}

// typeNames returns the names of the types in an API listing.
func typeNames(l Listing) map[string]bool {
	names := make(map[string]bool)
	for fact := range l {
		if rest, ok := strings.CutPrefix(fact, "type "); ok {
			name, _, _ := strings.Cut(rest, " ")
			names[name] = true
		}
	}
	return names
}

// exported returns the names of a package that may be promised.
func exported(p *types.Package) (list []types.Object) {
	if name, limited := onlyName[shortPath(p)]; limited {
		return []types.Object{p.Scope().Lookup(name)}
	}
	for _, name := range p.Scope().Names() {
		if token.IsExported(name) {
			list = append(list, p.Scope().Lookup(name))
		}
	}
	return list
}

// typeServedBy returns the defined type that a name is an alias, a constant, a variable or a constructor of, or nil. A
// constructor is a function whose first result has the type.
func typeServedBy(o types.Object) *types.TypeName {
	t := o.Type()
	if f, ok := o.(*types.Func); ok && f.Signature().Results().Len() > 0 {
		t = f.Signature().Results().At(0).Type()
	}
	if p, ok := t.(*types.Pointer); ok {
		t = p.Elem()
	}
	if named, ok := types.Unalias(t).(*types.Named); ok {
		return named.Obj()
	}
	return nil
}

func shortPath(p *types.Package) string { return strings.TrimPrefix(p.Path(), Module+"/") }

func qualified(o types.Object) string { return shortPath(o.Pkg()) + "." + o.Name() }

// nameTypes picks one of the public names of each defined type: the release's, else the declared one, else the
// first alias.
func (a *api) nameTypes(packages []*types.Package, released map[string]bool) {
	for _, eligible := range []func(o *types.TypeName, defined *types.TypeName) bool{
		func(o, _ *types.TypeName) bool { return released[qualified(o)] },
		func(o, defined *types.TypeName) bool { return o == defined && !released["~"+defined.Name()] },
		func(_, defined *types.TypeName) bool { return !released["~"+defined.Name()] },
	} {
		for _, p := range packages {
			for _, o := range exported(p) {
				o, ok := o.(*types.TypeName)
				if !ok {
					continue
				}
				if defined := definition(o); defined != nil && a.names[defined] == "" && eligible(o, defined) {
					a.names[defined] = qualified(o)
				}
			}
		}
	}
}

// definition returns the defined type of this module that a name stands for, or nil. An alias that
// instantiates a generic type is not a name for that type, unless it only passes its own parameters on.
func definition(o *types.TypeName) *types.TypeName {
	named, ok := types.Unalias(o.Type()).(*types.Named)
	if !ok || named.Obj().Pkg() == nil || !inModule(named.Obj().Pkg().Path()) {
		return nil
	}
	for i := range named.TypeArgs().Len() {
		if p, ok := named.TypeArgs().At(i).(*types.TypeParam); !ok || p.Index() != i {
			return nil
		}
	}
	return named.Obj()
}

func (a *api) object(o types.Object) {
	name := qualified(o)
	switch o := o.(type) {
	case *types.Const:
		a.facts.add("const %s %s = %s", name, a.text(o.Type()), o.Val().ExactString())
	case *types.Var:
		a.facts.add("var %s %s", name, a.text(o.Type()))
	case *types.Func:
		a.facts.add("func %s%s", name, a.signature(o.Signature()))
	case *types.TypeName:
		target := a.text(o.Type())
		if a.names[definition(o)] != name {
			a.facts.add("alias %s = %s", name, target)
		}
	}
}

// nameOf returns the name of a defined type of this module. A type without a promised name is ~Name.
func (a *api) nameOf(o *types.TypeName) string { return cmp.Or(a.names[o], "~"+o.Name()) }

// formerNames keeps the listing the same for all releases of Go. Each value became an alias of its key.
var formerNames = map[string]string{
	"encoding/json/jsontext.Value": "encoding/json.RawMessage", // Go 1.27
}

// name returns the name of a defined type, and notes that the API uses it.
func (a *api) name(t *types.Named) string {
	o := t.Obj()
	switch {
	case o.Pkg() == nil:
		return o.Name()
	case !inModule(o.Pkg().Path()):
		return cmp.Or(formerNames[qualified(o)], qualified(o))
	}
	if !a.found[o] {
		a.found[o] = true
		a.reached = append(a.reached, t.Origin())
	}
	return a.nameOf(o)
}

// describe lists a defined type and its members.
func (a *api) describe(t *types.Named) {
	name := a.name(t)
	parameters := a.typeParameters(t.TypeParams())
	switch u := t.Underlying().(type) {
	case *types.Struct:
		a.facts.add("type %s %sstruct", name, parameters)
		a.fields(name, t, u, map[*types.Struct]bool{})
	case *types.Interface:
		a.facts.add("type %s %s%s", name, parameters, a.text(u)) // one line, so that an added method changes it
		return
	default:
		a.facts.add("type %s %s%s", name, parameters, a.text(u))
	}
	if types.Comparable(t) {
		a.facts.add("comparable %s", name)
	}
	for receiver, of := range map[string]types.Type{name: t, "*" + name: types.NewPointer(t)} {
		for m := range types.NewMethodSet(of).Methods() {
			if f := m.Obj().(*types.Func); f.Exported() {
				a.facts.add("method (%s) %s%s", receiver, f.Name(), a.signature(f.Signature()))
			}
		}
	}
}

// fields lists the exported fields of s that can be selected from t. Only direct ones can stand in a literal.
func (a *api) fields(name string, t *types.Named, s *types.Struct, seen map[*types.Struct]bool) {
	if seen[s] {
		return
	}
	seen[s] = true
	for f := range s.Fields() {
		if found, index, _ := types.LookupFieldOrMethod(t, true, nil, f.Name()); f.Exported() && found == f {
			kind := "field"
			if len(index) > 1 {
				kind = "promoted"
			}
			a.facts.add("%s %s.%s %s", kind, name, f.Name(), a.text(f.Type()))
		}
		inner := f.Type().Underlying()
		if p, ok := inner.(*types.Pointer); ok {
			inner = p.Elem().Underlying()
		}
		if embedded, ok := inner.(*types.Struct); ok && f.Embedded() {
			a.fields(name, t, embedded, seen)
		}
	}
}

// text writes a type with aliases resolved and without the names of parameters.
func (a *api) text(t types.Type) string {
	switch t := types.Unalias(t).(type) {
	case *types.Basic:
		return types.Typ[t.Kind()].Name() // byte is uint8
	case *types.Named:
		if t.TypeArgs().Len() == 0 {
			return a.name(t)
		}
		return a.name(t) + "[" + a.list(slices.Collect(t.TypeArgs().Types())) + "]"
	case *types.TypeParam:
		return fmt.Sprintf("$%d", t.Index())
	case *types.Pointer:
		return "*" + a.text(t.Elem())
	case *types.Slice:
		return "[]" + a.text(t.Elem())
	case *types.Array:
		return fmt.Sprintf("[%d]%s", t.Len(), a.text(t.Elem()))
	case *types.Map:
		return "map[" + a.text(t.Key()) + "]" + a.text(t.Elem())
	case *types.Chan:
		return [...]string{types.SendRecv: "chan", types.SendOnly: "chan<-", types.RecvOnly: "<-chan"}[t.Dir()] + "(" + a.text(t.Elem()) + ")"
	case *types.Signature:
		return "func" + a.signature(t)
	case *types.Struct:
		var fields []string
		for i := range t.NumFields() {
			fields = append(fields, strings.TrimSpace(t.Field(i).Name()+" "+a.text(t.Field(i).Type())+" "+t.Tag(i)))
		}
		return "struct{" + strings.Join(fields, "; ") + "}"
	case *types.Interface:
		return "interface{" + strings.Join(a.elements(t), "; ") + "}"
	case *types.Union:
		var terms []string
		for term := range t.Terms() {
			text := a.text(term.Type())
			if term.Tilde() {
				text = "underlying " + text
			}
			terms = append(terms, text)
		}
		return strings.Join(terms, " | ")
	default:
		panic(fmt.Sprintf("compat: unknown kind of type %T", t))
	}
}

// elements lists the methods of an interface, embedded ones included, and what else it demands.
func (a *api) elements(t *types.Interface) (list []string) {
	for m := range t.Methods() {
		if m.Exported() {
			list = append(list, m.Name()+a.signature(m.Signature()))
		} else {
			list = append(list, "unexported methods")
		}
	}
	for e := range t.EmbeddedTypes() {
		if inner, ok := e.Underlying().(*types.Interface); !ok || !inner.IsMethodSet() {
			list = append(list, a.text(e))
		}
	}
	slices.Sort(list)
	return slices.Compact(list)
}

func (a *api) signature(s *types.Signature) string {
	tuple := func(t *types.Tuple) string {
		var list []types.Type
		for v := range t.Variables() {
			list = append(list, v.Type())
		}
		return a.list(list)
	}
	text := a.typeParameters(s.TypeParams()) + "(" + tuple(s.Params())
	if s.Variadic() {
		text += "..."
	}
	text += ")"
	if s.Results().Len() > 0 {
		text += " (" + tuple(s.Results()) + ")"
	}
	return text
}

func (a *api) typeParameters(list *types.TypeParamList) string {
	if list.Len() == 0 {
		return ""
	}
	var constraints []types.Type
	for p := range list.TypeParams() {
		constraints = append(constraints, p.Constraint())
	}
	return "[" + a.list(constraints) + "]"
}

func (a *api) list(list []types.Type) string {
	texts := make([]string, len(list))
	for i, t := range list {
		texts[i] = a.text(t)
	}
	return strings.Join(texts, ", ")
}
