package jsonschema

import (
	"bytes"
	"fmt"
	"net/url"
	"strconv"
	"strings"
)

const maxURIBytes = 2048

// Compile compiles a schema. Its error names the JSON path of the first
// keyword that is malformed, beyond a limit, or would not be enforced.
func Compile(document []byte) (*Schema, error) {
	if len(document) > MaxSchemaBytes {
		return nil, fmt.Errorf("the schema has %d bytes; the limit is %d", len(document), MaxSchemaBytes)
	}
	c := compiler{
		out:       &Schema{declared: map[string]bool{}},
		nodes:     map[int]*node{},
		indexes:   map[int]map[string]int{},
		named:     map[string]int{},
		ambiguous: map[string]bool{},
		scopes:    map[int]scope{},
		patterns:  map[string]*pattern{},
	}
	if v := c.parse(bytes.Clone(document)); v != nil {
		return nil, fmt.Errorf("%s: %s", v.Path, v.Detail)
	}
	// A document without $id still needs a base URI, against which its references are resolved.
	base := &url.URL{Scheme: "schema", Path: "/"}
	c.named[base.String()] = 0
	c.out.root = c.compile(0, scope{base: base})
	// Resolve the references. The list can grow meanwhile, because a target may have references of its own.
	for i := 0; i < len(c.references) && c.err == nil; i++ {
		c.resolve(c.references[i])
	}
	finished := map[*node]bool{}
	for _, r := range c.references {
		c.refuseAmbiguity(r)
		c.refuseLoops(r.from, finished)
	}
	if c.err != nil {
		return nil, c.err
	}
	// Build the index of each anyOf and oneOf.
	var ix indexer
	for _, choice := range c.choices {
		choice.index = ix.index(choice.alternatives)
		// A choice between two, such as an optional field, is already covered by stepsPerByte.
		if width := choice.width(); width > 2 {
			// Each alternative that may have to be tried raises the budget of steps in validate.
			c.out.alternatives += width
		}
	}
	return c.out, nil
}

type compiler struct {
	document
	out         *Schema
	err         error                  // the first; compilation goes on, and its result is dropped
	nodes       map[int]*node          // by token
	scopes      map[int]scope          // by token
	indexes     map[int]map[string]int // the children of a token, by name or position
	named       map[string]int         // the tokens of resources and anchors, by URI
	ambiguous   map[string]bool        // the URIs that name schemas which differ
	choices     []*choice
	references  []*reference
	patterns    map[string]*pattern
	patternSize int
}

// A scope is what a subschema inherits.
type scope struct {
	base  *url.URL
	draft draft
}

// A draft is what $schema names.
type draft uint8

const (
	undeclared draft = iota // draft 2020-12, with the tuples and dependencies of draft 7
	draft7
	draft2020
)

var drafts = map[string]draft{"json-schema.org/draft-07/schema": draft7, "json-schema.org/draft/2020-12/schema": draft2020}

type reference struct {
	at       int
	uri      *url.URL
	from, to *node
}

// A builder compiles the keywords of one schema object.
type builder struct {
	*compiler
	scope
	node     *node
	keywords map[string]int // the tokens of their values
}

// refuse records that the schema is invalid at a token, with that token's JSON path. Only the first error is kept, and
// compiling goes on, so that callers need no error handling.
func (c *compiler) refuse(at int, format string, args ...any) {
	if c.err == nil {
		c.err = fmt.Errorf("%s: %s", c.path(at), fmt.Sprintf(format, args...))
	}
}

// index returns the children of an array or object by position or name, as a JSON pointer names them. The result is
// cached.
func (c *compiler) index(at int) map[string]int {
	if c.indexes[at] == nil && c.is(at, kindArray|kindObject) {
		c.indexes[at] = map[string]int{}
		for i, child := range c.children(at) {
			if c.is(at, kindObject) {
				c.indexes[at][string(c.text(child-1))] = child
			} else {
				c.indexes[at][strconv.Itoa(i)] = child
			}
		}
	}
	return c.indexes[at]
}

// compile returns the node for the schema at a token. Each token is compiled once, so that a $ref can lead to a schema
// that is already compiled, or to its own ancestor.
func (c *compiler) compile(at int, outer scope) *node {
	if n := c.nodes[at]; n != nil {
		return n
	}
	b := builder{compiler: c, scope: outer, node: &node{at: at}}
	c.nodes[at] = b.node
	switch {
	case c.is(at, kindObject):
		b.keywords = c.index(at)
		b.dialect()
		b.noteIgnored()
		b.identifiers()
		b.assertions()
		b.reference()
		b.applicators()
	case !c.is(at, kindBoolean):
		c.refuse(at, "a schema must be an object, true or false")
	case c.text(at)[0] == 'f':
		b.add(kindAny, func(v *validator, at int, _ bitset) bool { return v.fail(at, ruleFalse, "is not allowed") })
	}
	c.scopes[at] = b.scope
	return b.node
}

func (b *builder) add(kinds kind, t test) { b.node.checks = append(b.node.checks, check{kinds, t}) }

// keyword returns the token of a keyword's value, if it is present and of the
// right kind.
func (b *builder) keyword(name string, k kind) (int, bool) {
	at, ok := b.keywords[name]
	return at, ok && b.expect(at, k)
}

func (c *compiler) expect(at int, k kind) bool {
	if !c.is(at, k) {
		c.refuse(at, "must be of type %s", k)
	}
	return c.is(at, k)
}

func (b *builder) refuseKeywords(reason string, names ...string) {
	for _, name := range names {
		if at, ok := b.keywords[name]; ok {
			b.refuse(at, "%s %s", name, reason)
		}
	}
}

// dialect reads $schema, and refuses keywords that would not have the effect
// that their author expects.
func (b *builder) dialect() {
	if at, ok := b.keyword("$schema", kindString); ok {
		_, uri, _ := strings.Cut(strings.TrimSuffix(string(b.text(at)), "#"), "://")
		b.draft = drafts[uri]
		if b.draft == undeclared {
			b.refuse(at, "$schema %s is not supported; use draft 2020-12 or draft 7", quote(string(b.text(at))))
		}
	}
	b.refuseKeywords("is not supported; use $ref", "$dynamicRef", "$recursiveRef")
	if b.draft == draft2020 {
		b.refuseKeywords("has no effect in draft 2020-12; use dependentRequired or dependentSchemas", "dependencies")
	}
	if b.draft == draft7 {
		b.refuseKeywords("has no effect in draft 7; change $schema to draft 2020-12", "prefixItems", "minContains",
			"maxContains", "dependentRequired", "dependentSchemas", "unevaluatedItems", "unevaluatedProperties")
	}
}

// uri resolves the URI reference at a token against the schema's base URI. After refusing an invalid one it returns the
// base, so that compiling can go on.
func (b *builder) uri(at int) *url.URL {
	uri, err := b.base.Parse(string(b.text(at)))
	if err != nil || len(uri.String()) > maxURIBytes {
		b.refuse(at, "must be a URI reference of at most %d bytes", maxURIBytes)
		return new(*b.base)
	}
	return uri
}

// resource returns uri without its fragment.
func resource(uri url.URL) string {
	uri.Fragment = ""
	return uri.String()
}

// identifiers records the URIs that $id and $anchor give this schema, so that a $ref can find it. It also compiles $defs,
// which check nothing themselves but may declare further URIs.
func (b *builder) identifiers() {
	// Generators repeat a fragment, with its $id, wherever it is used, and may refine a copy. That is harmless unless a
	// $ref has to choose between copies that differ.
	name := func(uri string) {
		if other, taken := b.named[uri]; taken && other != b.node.at && !b.ambiguous[uri] && b.err == nil {
			b.ambiguous[uri] = !bytes.Equal(b.appendCanonical(nil, other), b.appendCanonical(nil, b.node.at))
			b.out.refinesIDs = b.out.refinesIDs || b.ambiguous[uri]
		}
		b.named[uri] = b.node.at
	}
	if at, ok := b.keyword("$id", kindString); ok {
		if uri := b.uri(at); uri.Fragment == "" {
			b.base = uri
			name(resource(*uri))
		} else if b.draft == draft7 && b.text(at)[0] == '#' {
			// Draft 7 has no $anchor, and writes one as an $id of the form #name.
			name(resource(*uri) + "#" + uri.Fragment)
		} else {
			b.refuse(at, "$id must have no fragment; use $anchor")
		}
	}
	for _, keyword := range []string{"$anchor", "$dynamicAnchor"} {
		if at, ok := b.keyword(keyword, kindString); ok {
			name(resource(*b.base) + "#" + string(b.text(at)))
		}
	}
	b.schemasByName("$defs")
	b.schemasByName("definitions")
}

// reference compiles $ref. Its target is filled in later, by resolve.
func (b *builder) reference() {
	at, ok := b.keyword("$ref", kindString)
	if !ok {
		return
	}
	r := &reference{at: at, uri: b.uri(at), from: b.node}
	b.references = append(b.references, r)
	b.add(kindAny, func(v *validator, at int, seen bitset) bool { return v.applyOnce(r.to, at, seen) })
}

var pointerEscapes = strings.NewReplacer("~1", "/", "~0", "~")

// resolve finds and compiles the target of a $ref: a resource of this document, and within it a JSON pointer or an
// anchor. It runs after the whole document is compiled, because the target may come later.
func (c *compiler) resolve(r *reference) {
	text, fragment := quote(string(c.text(r.at))), r.uri.Fragment
	at, ok := c.named[resource(*r.uri)]
	if !ok {
		c.refuse(r.at, "$ref %s is remote; only references within the document are supported", text)
		return
	}
	outer := c.scopes[at]
	// Follow a JSON pointer step by step, and keep the scope of the innermost schema on the way.
	if pointer, isPointer := strings.CutPrefix(fragment, "/"); isPointer {
		for name := range strings.SplitSeq(pointer, "/") {
			if at, ok = c.index(at)[pointerEscapes.Replace(name)]; !ok {
				break
			}
			if inner, isSchema := c.scopes[at]; isSchema {
				outer = inner
			}
		}
	} else if fragment != "" {
		at, ok = c.named[resource(*r.uri)+"#"+fragment]
	}
	if !ok {
		c.refuse(r.at, "$ref %s refers to nothing", text)
		return
	}
	r.to = c.compile(at, outer)
	r.from.all = append(r.from.all, r.to)
	r.from.inPlace = append(r.from.inPlace, r.to)

	// Draft 7 ignores the keywords beside $ref, and draft 2020-12 applies them.
	_, hasID := c.index(r.from.at)["$id"]
	if c.scopes[r.from.at].draft == draft7 && (len(r.from.checks) > 1 || hasID && r.from.at != 0) {
		c.refuse(r.at, "draft 7 ignores the keywords beside $ref; move $ref into allOf")
	}
}

// refuseAmbiguity refuses a $ref whose resource or anchor is declared by schemas that differ. It runs after all references
// are resolved, because compiling a target can declare further URIs.
func (c *compiler) refuseAmbiguity(r *reference) {
	uri := resource(*r.uri)
	if c.ambiguous[uri] || c.ambiguous[uri+"#"+r.uri.Fragment] {
		c.refuse(r.at, "$ref %s names two schemas that differ; give each its own $id or $anchor", quote(string(c.text(r.at))))
	}
}

// refuseLoops refuses a schema that leads back to itself without descending into a member or item, because validating
// it would never end. It is a depth-first search, in which an entry of finished is false while its node is on the
// current path.
func (c *compiler) refuseLoops(n *node, finished map[*node]bool) {
	if done, visited := finished[n]; visited {
		if !done {
			c.refuse(n.at, "$ref leads back to this schema without entering a property or item")
		}
		return
	}
	finished[n] = false
	for _, next := range n.inPlace {
		c.refuseLoops(next, finished)
	}
	finished[n] = true
}
