package main

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// layoutField is an annotate.MessageField.
type layoutField struct {
	name, typ, means, text string
	items                  []layoutField
}

// layoutTable generates annotate.Messages, the table of message layouts from which the protocol reference and the
// decoding tools work. Each listed type becomes a row, described by its Go comment. Two types with the same layout
// name, or a type without a comment, are an error.
func layoutTable(declared []*typeDecl) (*output, error) {
	listed := slices.DeleteFunc(slices.Clone(declared), func(d *typeDecl) bool { return !d.listed() })
	slices.SortStableFunc(listed, func(a, b *typeDecl) int { return rank(a) - rank(b) })

	out := newOutput("annotate", "protocol/annotate")
	out.line("// Messages is the table of payload layouts.")
	out.line("var Messages = []MessageSpec{")
	taken := map[string]*typeDecl{}
	for _, d := range listed {
		key := strings.ToLower(d.layoutName()) // as the type of a field names it
		if other := taken[key]; other != nil {
			return nil, fmt.Errorf("%s.%s and %s.%s have the same layout name; give one the option name", other.pkg.name, other.name, d.pkg.name, d.name)
		}
		taken[key] = d
		text := description(d.doc, d.name)
		if text == "" {
			return nil, fmt.Errorf("%s.%s needs a comment, which describes it in the reference", d.pkg.name, d.name)
		}
		out.line("{%q, %q, []MessageField{", d.layoutName(), text)
		writeFields(out, expand(field{shape: d.shape, name: "Items"}))
		out.line("}},")
	}
	out.line("}")
	return out, nil
}

func writeFields(out *output, fields []layoutField) {
	for _, f := range fields {
		head := fmt.Sprintf("%q, %q, %q, %q", f.name, f.typ, f.means, f.text)
		if f.items == nil {
			out.line("{%s, nil},", head)
			continue
		}
		out.line("{%s, []MessageField{", head)
		writeFields(out, f.items)
		out.line("}},")
	}
}

// layoutOf returns the entries that describe a field in the table of message layouts. A type that has a row of its own
// in that table is only referred to by name, unless the field has the option inline. Any other type is written out by
// expand.
func layoutOf(f field) []layoutField {
	if d := f.declared; d != nil && d.listed() && !f.options.has("inline") {
		return []layoutField{{name: layoutName(f), typ: strings.ToLower(d.layoutName()), text: f.text}}
	}
	return expand(f)
}

// expand writes out a field's type as entries of the table of message layouts. A number, a string or a list gives one
// entry. A struct or an array gives one for each of its parts, since it adds no bytes of its own. Booleans that share a
// byte give a single entry, flags, whose text lists their bits.
func expand(f field) []layoutField {
	single := layoutField{name: layoutName(f), typ: fmt.Sprintf("u%d", 8*f.minSize), means: f.options["means"], text: f.text}
	switch f.kind {
	case kindStruct:
		return expandStruct(f)
	case kindArray:
		var items []layoutField
		for name := range strings.FieldsSeq(f.options["item"]) {
			items = append(items, layoutOf(itemOf(f, name))...)
		}
		return items
	case kindList:
		single.typ, single.means = "list", ""
		single.items = layoutOf(itemOf(f, f.options["item"]))
	case kindBool:
		single.means = "bool"
	case kindString, kindBytes:
		single.typ = "str"
	case kindFlags:
		var bits []string
		for i, flag := range f.fields {
			bits = append(bits, fmt.Sprintf("%d: %s", 1<<i, flag.text))
		}
		single.name, single.text = "flags", strings.Join(bits, "; ")
	}
	return []layoutField{single}
}

// expandStruct returns the layouts of a struct's fields. The comment of f describes the first of them.
func expandStruct(f field) (fields []layoutField) {
	for _, inner := range f.fields {
		fields = append(fields, layoutOf(inner)...)
	}
	fields[0].text = cmp.Or(f.text, fields[0].text)
	if prefix := f.options["prefix"]; prefix != "" {
		for i := range fields {
			fields[i].name = prefix + upperFirst(fields[i].name)
		}
	}
	return fields
}

// itemOf returns an item of a list or an array as a field. Without a name, it is named after its listed type.
func itemOf(f field, name string) field {
	if d := f.item.declared; name == "" && d != nil {
		name = strings.ToLower(d.layoutName())
	}
	return field{shape: f.item, options: options{"name": cmp.Or(name, "item"), "means": f.options["means"]}}
}

// layoutName returns the name of a field in a layout, such as minVersion, id or timeoutMillis.
func layoutName(f field) string {
	if name := f.options["name"]; name != "" {
		return name
	}
	if f.name == strings.ToUpper(f.name) {
		return strings.ToLower(f.name)
	}
	name := strings.ToLower(f.name[:1]) + f.name[1:]
	if f.kind == kindMillis {
		name += "Millis"
	}
	return name
}

func upperFirst(name string) string { return strings.ToUpper(name[:1]) + name[1:] }
