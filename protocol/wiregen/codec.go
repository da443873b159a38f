package main

import (
	"cmp"
	"fmt"
	"go/token"
	"strings"
)

// codec writes the methods of one declared type.
type codec struct {
	*output
	decl  *typeDecl
	depth int // of the loops around the current statement
}

// writeCodec generates the encoding and decoding methods of the wire type d, except those that the type already has by
// hand. A whole message gets the exported AppendTo and Decode, and a part of one gets appendTo and decode. A message
// has those too if its exported methods cannot stand in for them.
func writeCodec(out *output, d *typeDecl) {
	c := &codec{output: out, decl: d}
	c.writeSizes(d.shape)
	c.writeEncoders()
	c.writeDecoders()
}

// encoder returns the name of the method that appends the type's fields.
func (d *typeDecl) encoder() string {
	if d.directive == "message" && !d.has("AppendTo") && !d.has("appendTo") {
		return "AppendTo"
	}
	return "appendTo"
}

// writeEncoders generates AppendTo, appendTo, both or neither.
func (c *codec) writeEncoders() {
	d := c.decl
	c.line("")
	if d.directive == "message" && !d.has("AppendTo") {
		c.line("// AppendTo appends the message to dst.")
		if d.has("appendTo") {
			c.line("func (m *%s) AppendTo(dst []byte) []byte { return m.appendTo(dst) }", d.name)
		}
	}
	if !d.has("appendTo") {
		c.line("func (m *%s) %s(dst []byte) []byte {", d.name, d.encoder())
		c.appendInline(c.receiver(), d.shape)
		c.line("return dst\n}")
	}
}

// writeDecoders generates Decode, decode, both or neither.
func (c *codec) writeDecoders() {
	d := c.decl
	generatesExported := d.directive == "message" && !d.has("Decode")
	if generatesExported {
		c.writeExportedDecoder()
	}
	if !d.has("decode") && (d.nested || !generatesExported) {
		c.writeDecoder()
	}
}

// receiver returns the Go expression for the value that a method encodes or decodes.
func (c *codec) receiver() string {
	if c.decl.shape.kind == kindList {
		return "(*m)"
	}
	return "m"
}

// markNested sets typeDecl.nested for the types that a value of shape s contains, and whose decode it therefore calls.
func markNested(s *shape, dir string) {
	var parts []*shape
	if s.item != nil {
		parts = append(parts, s.item)
	}
	for _, f := range s.fields {
		parts = append(parts, f.shape)
	}
	for _, part := range parts {
		if part.hasMethodsIn(dir) {
			part.declared.nested = true
		}
		markNested(part, dir)
	}
}

// writeSizes generates a constant minSizeT, the smallest encoded size, for each struct T of this package that occurs in
// s. Hand-written code uses those constants to compute what fits in a frame, and only those that it names are declared.
func (c *codec) writeSizes(s *shape) {
	if d := s.named; s.kind == kindStruct && d != nil && d.pkg.dir == c.dir && !c.sized[d] {
		c.sized[d] = true
		if d.shape != nil {
			s = d.shape // with the fields that a list omits
		}
		if name := "minSize" + upperFirst(d.name); d.pkg.mentions[name] {
			c.line("\nconst %s = %d // bytes, with empty strings and lists", name, s.minSize)
		}
	}
	if s.item != nil {
		c.writeSizes(s.item)
	}
	for _, f := range s.fields {
		c.writeSizes(f.shape)
	}
}

// writeExportedDecoder generates a message's Decode method. It reads the fields, and then reports a message that was
// too short or too long, under the type's label. Package protocol reads with its own cursor, and other packages with
// the exported protocol.Fields.
func (c *codec) writeExportedDecoder() {
	if c.decl.options.has("reuse") {
		c.line("\n// Decode reads the message from src into m and reuses its memory.")
	} else {
		c.line("\n// Decode reads the message from src.")
	}
	c.line("func (m *%s) Decode(src []byte) error {", c.decl.name)
	if c.dir == protocolDir {
		c.line("r := &cursor{b: src}")
	} else {
		c.line("r := new(%s(src))", c.qualify(protocolDir, "FieldsOf"))
	}
	if c.decl.nested || c.decl.has("decode") {
		c.line("m.decode(r)")
	} else {
		c.readReceiver()
	}
	c.line("return %s(%q)\n}", c.reader("Done"), cmp.Or(c.decl.options["label"], c.decl.layoutName()))
}

// writeDecoder emits the type's decode method.
func (c *codec) writeDecoder() {
	reader := "cursor"
	if c.dir != protocolDir {
		reader = c.qualify(protocolDir, "Fields")
	}
	c.line("\nfunc (m *%s) decode(r *%s) {", c.decl.name, reader)
	c.readReceiver()
	c.line("}")
}

// readReceiver emits the statements that read m from r. They reset the value first, unless the type has the option
// reuse, and end with afterDecode if the type has one.
func (c *codec) readReceiver() {
	switch {
	case c.decl.options.has("reuse"):
	case c.decl.shape.kind == kindList:
		c.line("*m = nil")
	default:
		c.line("*m = %s{}", c.decl.name)
	}
	c.readInline(c.receiver(), c.decl.shape, nil)
	if c.decl.has("afterDecode") {
		c.line("m.afterDecode(r)")
	}
}

// reader returns the Go expression for a method of the generated decoder's reader r, such as r.U32. In package protocol
// that reader is the unexported cursor, whose methods have the same names in lower case.
func (c *codec) reader(method string) string {
	if c.dir == protocolDir {
		method = strings.ToLower(method)
	}
	return "r." + method
}

// hasMethodsIn reports whether the generated code of the package in dir can encode and decode a value of shape s by
// calling its methods. Those may be unexported, so the type must have a wire directive itself and be in that package.
// Otherwise the code for its fields is written inline.
func (s *shape) hasMethodsIn(dir string) bool {
	return s.declared != nil && s.declared == s.named && s.declared.pkg.dir == dir
}

// forEach generates a loop over the items of the list or array value, and calls body with the expression for one item
// to generate the loop's statements. Nested loops get the index variables i, j, k and so on.
func (c *codec) forEach(value string, s *shape, body func(item string)) {
	index := string(rune('i' + c.depth))
	c.line("for %s := range %s {", index, value)
	item := value + "[" + index + "]"
	if s.item.kind == kindStruct { // checks the bounds once, instead of for each field
		pointer := "item" + strings.ToUpper(index)
		c.line("%s := &%s", pointer, item)
		item = pointer
	}
	c.depth++
	body(item)
	c.depth--
	c.line("}")
}

// appendValue writes the statements that append the expression value to dst.
func (c *codec) appendValue(value string, s *shape) {
	if s.hasMethodsIn(c.dir) {
		c.line("dst = %s.%s(dst)", value, s.declared.encoder())
		return
	}
	c.appendInline(value, s)
}

// appendInline emits the statements that append value, a Go expression of shape s, to dst.
func (c *codec) appendInline(value string, s *shape) {
	switch s.kind {
	case kindNumber:
		c.appendNumber(s.minSize, toBasic(value, s, unsigned(s.minSize)))
	case kindBool:
		c.appendNumber(1, c.bit(toBasic(value, s, "bool")))
	case kindMillis:
		c.appendNumber(4, fmt.Sprintf("uint32(%s.Milliseconds())", value))
	case kindString:
		c.line("dst = %s(dst, %s)", c.qualify(protocolDir, "AppendStr"), toBasic(value, s, "string"))
	case kindBytes:
		c.appendNumber(2, "uint16(len("+value+"))")
		c.line("dst = append(dst, %s...)", value)
	case kindList, kindArray:
		if s.kind == kindList {
			c.appendNumber(4, "uint32(len("+value+"))")
		}
		c.forEach(value, s, func(item string) { c.appendValue(item, s.item) })
	case kindStruct:
		for _, f := range s.fields {
			c.appendValue(selectField(value, f), f.shape)
		}
	case kindFlags:
		c.appendNumber(1, "0")
		for i, f := range s.fields {
			c.line("dst[len(dst)-1] |= %s << %d", c.bit(selectField(value, f)), i)
		}
	}
}

func (c *codec) appendNumber(size int, value string) {
	if size == 1 {
		c.line("dst = append(dst, %s)", value)
		return
	}
	c.line("dst = %s.AppendUint%d(dst, %s)", c.standard("encoding/binary", "BigEndian"), 8*size, value)
}

func (c *codec) bit(value string) string {
	return fmt.Sprintf("%s[uint8](%s)", c.qualify("internal/bit", "Of"), value)
}

// readValue writes the statements that read from r into the expression target.
func (c *codec) readValue(target string, s *shape, opts options) {
	if s.hasMethodsIn(c.dir) {
		c.line("%s.decode(r)", target)
		return
	}
	c.readInline(target, s, opts)
}

// readInline emits the statements that read a value of shape s from r into target, a Go expression.
func (c *codec) readInline(target string, s *shape, opts options) {
	sizedBytes := fmt.Sprintf("%s(int(%s))", c.reader("Take"), c.readNumber(2))
	switch s.kind {
	case kindNumber:
		c.line("%s = %s", target, convert(c.readNumber(s.minSize), unsigned(s.minSize), c.typeName(s)))
	case kindBool:
		c.line("%s = %s != 0", target, c.readNumber(1))
	case kindMillis:
		c.line("%s = time.Duration(%s) * %s", target, c.readNumber(4), c.standard("time", "Millisecond"))
	case kindString:
		// A reused value often has the same string already, and comparing saves the allocation.
		if c.decl.options.has("reuse") {
			c.line("if b := %s; %s(b) != %s {\n%[3]s = %[2]s(b)\n}", sizedBytes, c.typeName(s), target)
		} else {
			c.line("%s = %s", target, convert(c.reader("Str")+"()", "string", c.typeName(s)))
		}
	case kindBytes:
		if opts.has("alias") {
			c.line("%s = %s", target, sizedBytes)
		} else {
			c.line("%s = %s(%s)", target, c.standard("bytes", "Clone"), sizedBytes)
		}
	case kindList, kindArray:
		if s.kind == kindList {
			c.readCount(target, s)
		}
		c.forEach(target, s, func(item string) { c.readValue(item, s.item, nil) })
	case kindStruct:
		for _, f := range s.fields {
			c.readValue(selectField(target, f), f.shape, f.options)
		}
	case kindFlags:
		c.line("{\nflags := %s", c.readNumber(1))
		for i, f := range s.fields {
			c.line("%s = flags&%d != 0", selectField(target, f), 1<<i)
		}
		c.line("}")
	}
}

func (c *codec) readNumber(size int) string { return c.reader(fmt.Sprintf("U%d()", 8*size)) }

// readCount generates the code that reads a list's count and sizes the slice target for it. The count is checked
// against the list's limit and the remaining bytes first.
func (c *codec) readCount(target string, s *shape) {
	limit := s.limit
	if name, qualified := strings.CutPrefix(limit, "protocol."); qualified {
		limit = c.qualify(protocolDir, name)
	} else if token.IsIdentifier(limit) {
		limit = c.qualify(s.limitIn.pkg.dir, limit)
	}
	c.line("%s = %s(%[1]s, %[3]s(%s, %d))", target, c.qualify(protocolDir, "Resize"), c.reader("Count"), limit, s.item.minSize)
}

func (c *codec) typeName(s *shape) string {
	if s.named != nil {
		return c.qualify(s.named.pkg.dir, s.named.name)
	}
	return s.goType
}

// selectField returns the expression for a field of value. Flags stand for several fields of value itself.
func selectField(value string, f field) string {
	if f.kind == kindFlags {
		return value
	}
	return value + "." + f.name
}

func unsigned(size int) string { return fmt.Sprintf("uint%d", 8*size) }

func convert(value, from, to string) string {
	if from == to {
		return value
	}
	return to + "(" + value + ")"
}

// toBasic converts a value of the shape to a predeclared type, unless it has that type.
func toBasic(value string, s *shape, basic string) string {
	if s.named != nil {
		return convert(value, s.named.name, basic)
	}
	return convert(value, s.goType, basic)
}
