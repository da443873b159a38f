package main

import (
	"cmp"
	"go/ast"
	"go/token"
	"go/types"
	"maps"
	"reflect"
	"slices"
	"strings"
)

// kind is a way to encode a value.
type kind uint8

const (
	kindNumber kind = iota
	kindBool
	kindMillis
	kindString
	kindBytes
	kindList
	kindArray
	kindStruct
	kindFlags // several bools of a struct in one byte
)

// shape is how the values of a Go type are encoded.
type shape struct {
	kind    kind
	minSize int // bytes of a value whose strings and lists are empty

	goType   string    // without a name of this module, such as uint32
	named    *typeDecl // its name in this module, if it has one
	declared *typeDecl // the type with a directive that it is, or is defined as

	fields  []field   // of a struct, or the bools of flags
	item    *shape    // of a list or an array
	limit   string    // of a list: a number or a constant
	limitIn *typeDecl // the type in whose declaration the limit stands
}

// field is an encoded field of a struct.
type field struct {
	*shape
	name    string // in Go; empty for flags
	text    string // its comment
	options options
}

var basicShapes = map[string]shape{
	"uint8":         {kind: kindNumber, minSize: 1},
	"uint16":        {kind: kindNumber, minSize: 2},
	"uint32":        {kind: kindNumber, minSize: 4},
	"uint64":        {kind: kindNumber, minSize: 8},
	"int64":         {kind: kindNumber, minSize: 8},
	"bool":          {kind: kindBool, minSize: 1},
	"time.Duration": {kind: kindMillis, minSize: 4},
	"string":        {kind: kindString, minSize: 2},
	"[]byte":        {kind: kindBytes, minSize: 2},
}

// resolveNamed works out how values of the named type d are encoded. opts are the options of the field that has this
// type, which a directive on the type replaces. outer lists the types that contain d, outermost first. It serves to
// refuse a type that contains itself, and a hand-written codec in another package, whose unexported methods the
// generated code could not call.
func (m *module) resolveNamed(d *typeDecl, opts options, outer []*typeDecl) (*shape, error) {
	if slices.Contains(outer, d) {
		return nil, m.errorAt(d.spec, "%s contains itself", d.name)
	}
	foreign := len(outer) > 0 && outer[0].pkg != d.pkg
	if foreign && (d.has("appendTo") || d.has("decode") || d.has("afterDecode")) {
		return nil, m.errorAt(outer[0].spec, "%s cannot call the hand-written codec of %s in another package", outer[0].name, d.name)
	}
	expr := d.spec.Type
	if as := d.options["as"]; as != "" {
		if !d.has("appendTo") || !d.has("decode") {
			return nil, m.errorAt(d.spec, "with the option as, %s needs the methods appendTo and decode", d.name)
		}
		expr = &ast.Ident{Name: as, NamePos: expr.Pos()}
	}
	if d.directive != "" {
		opts = d.options
	}
	s, err := m.resolve(expr, opts, append(slices.Clip(outer), d))
	if err != nil {
		return nil, err
	}
	s.named = d
	if d.directive != "" {
		if s.kind != kindStruct && s.kind != kindList {
			return nil, m.errorAt(d.spec, "%s must be a struct or a slice", d.name)
		}
		s.declared = d
	}
	return s, nil
}

// resolve works out how values of a type expression are encoded: a basic type, a struct, a slice or array, or a named
// type of this module. opts are the options of the field with this type. outer lists the enclosing types, the last of
// which contains the expression and so decides what its names refer to.
func (m *module) resolve(expr ast.Expr, opts options, outer []*typeDecl) (*shape, error) {
	text := types.ExprString(expr)
	if basic, found := basicShapes[text]; found {
		basic.goType = text
		return &basic, nil
	}
	switch expr := expr.(type) {
	case *ast.StructType:
		return m.resolveStruct(expr, outer)
	case *ast.ArrayType:
		return m.resolveItems(expr, opts, outer)
	case *ast.Ident, *ast.SelectorExpr:
		name := baseName(expr)
		qualifier := strings.TrimSuffix(strings.TrimSuffix(text, name), ".")
		d, err := m.lookUp(outer[len(outer)-1], qualifier, name)
		if err != nil {
			return nil, err
		}
		if d != nil {
			return m.resolveNamed(d, opts, outer)
		}
	}
	return nil, m.errorAt(expr, "the type %s has no encoding", text)
}

// resolveItems works out how a slice or an array is encoded, and checks the field's options. An array has no count on
// the wire, and takes its length from the item names in its tag. A slice must have the option max, so that a peer
// cannot make the decoder allocate without limit.
func (m *module) resolveItems(expr *ast.ArrayType, opts options, outer []*typeDecl) (*shape, error) {
	item, err := m.resolve(expr.Elt, nil, outer)
	if err != nil {
		return nil, err
	}
	if item.named == nil && item.goType == "" {
		return nil, m.errorAt(expr, "the items need a named type")
	}
	if expr.Len != nil {
		names := strings.Fields(opts["item"])
		if len(names) == 0 {
			return nil, m.errorAt(expr, "an array needs the option item, with the names of all its items")
		}
		return &shape{kind: kindArray, minSize: len(names) * item.minSize, item: item}, nil
	}
	if !opts.has("max") {
		return nil, m.errorAt(expr, "a slice needs the option max, because the peer chooses its length")
	}
	in := outer[len(outer)-1]
	if limit := opts["max"]; in.pkg != outer[0].pkg && token.IsIdentifier(limit) && !token.IsExported(limit) {
		return nil, m.errorAt(expr, "package %s cannot use the unexported limit %s", outer[0].pkg.name, limit)
	}
	if opts.has("omit") && !item.omit(opts["omit"]) {
		return nil, m.errorAt(expr, "the items have no field %s to omit", opts["omit"])
	}
	if from, to, _ := strings.Cut(opts["rename"], " "); from != "" && !item.rename(from, to) {
		return nil, m.errorAt(expr, "the items have no field %s to rename", from)
	}
	return &shape{kind: kindList, minSize: 4, item: item, limit: opts["max"], limitIn: in}, nil
}

func (s *shape) indexOf(name string) int {
	return slices.IndexFunc(s.fields, func(f field) bool { return f.name == name })
}

// omit removes a field from a struct, and reports whether it had it.
func (s *shape) omit(name string) bool {
	at := s.indexOf(name)
	if at < 0 {
		return false
	}
	s.minSize -= s.fields[at].minSize
	s.fields = slices.Delete(s.fields, at, at+1)
	s.declared = nil // its methods would encode the field
	return true
}

// rename gives a field of a struct another name in the layout, and reports whether the struct has it.
func (s *shape) rename(name, layoutName string) bool {
	at := s.indexOf(name)
	if at < 0 {
		return false
	}
	s.fields[at].options["name"] = layoutName
	return true
}

// resolveStruct returns the shape of a struct, which must have at least one encoded field.
func (m *module) resolveStruct(expr *ast.StructType, outer []*typeDecl) (*shape, error) {
	s := &shape{kind: kindStruct}
	for _, decl := range expr.Fields.List {
		fields, err := m.resolveFields(decl, outer)
		if err != nil {
			return nil, err
		}
		for _, f := range fields {
			s.add(f)
		}
	}
	if len(s.fields) == 0 {
		return nil, m.errorAt(expr, "the struct has no exported field to encode")
	}
	return s, nil
}

// add appends a field to a struct. A flag joins the flags before it if their byte has room.
func (s *shape) add(f field) {
	if !f.options.has("flag") {
		s.fields = append(s.fields, f)
		s.minSize += f.minSize
		return
	}
	if n := len(s.fields); n == 0 || s.fields[n-1].kind != kindFlags || len(s.fields[n-1].fields) == 8 {
		s.add(field{shape: &shape{kind: kindFlags, minSize: 1}})
	}
	flags := s.fields[len(s.fields)-1].shape
	flags.fields = append(flags.fields, f)
}

// optionKinds has the field options that apply only to some kinds.
var optionKinds = []struct {
	option string
	kinds  []kind
}{
	{"means", []kind{kindNumber, kindList, kindArray}},
	{"max", []kind{kindList}},
	{"item", []kind{kindList, kindArray}},
	{"rename", []kind{kindList}},
	{"omit", []kind{kindList}},
	{"inline", []kind{kindStruct}},
	{"prefix", []kind{kindStruct}},
	{"flag", []kind{kindBool}},
	{"alias", []kind{kindBytes}},
}

// resolveFields returns the encoded fields that one line of a struct declares, which may be several names or an
// embedded type. Unexported fields and those tagged "-" are skipped. An option that does not apply to the field's type
// is an error, so that a mistake in a tag is not silently ignored.
func (m *module) resolveFields(decl *ast.Field, outer []*typeDecl) (fields []field, err error) {
	var tag reflect.StructTag
	if decl.Tag != nil {
		tag = reflect.StructTag(strings.Trim(decl.Tag.Value, "`"))
	}
	text, found := tag.Lookup("wire")
	if !found && strings.Contains(string(tag), "wire:") {
		return nil, m.errorAt(decl, "malformed tag %s", tag)
	}
	opts, err := parseOptions(text, fieldOptions)
	if err != nil {
		return nil, m.errorAt(decl, "%v", err)
	}
	names := decl.Names
	if len(names) == 0 {
		names = []*ast.Ident{ast.NewIdent(baseName(decl.Type))}
	}
	for _, name := range names {
		if opts.has("-") || !name.IsExported() {
			continue
		}
		s, err := m.resolve(decl.Type, opts, outer)
		if err != nil {
			return nil, err
		}
		for _, rule := range optionKinds {
			if opts.has(rule.option) && !slices.Contains(rule.kinds, s.kind) {
				return nil, m.errorAt(decl, "the option %s does not apply to the type of %s", rule.option, name)
			}
		}
		comment := cmp.Or(decl.Comment, decl.Doc)
		fields = append(fields, field{s, name.Name, description(comment.Text(), name.Name), maps.Clone(opts)})
	}
	return fields, nil
}

// description turns a Go comment into the text that describes a type or a field in the protocol reference. It takes the
// first paragraph, and drops the final period and the leading "subject" or "subject is", since the reference already
// shows the name.
func description(comment, subject string) string {
	paragraph, _, _ := strings.Cut(comment, "\n\n")
	text := strings.Join(strings.Fields(paragraph), " ")
	if rest, found := strings.CutPrefix(text, subject+" "); found {
		text = strings.TrimPrefix(rest, "is ")
	}
	return strings.TrimSuffix(text, ".")
}
