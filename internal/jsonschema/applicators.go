package jsonschema

import (
	"fmt"
	"math"
)

// A schema and a value are each a flat list of tokens, and "at" is the index of one token. Compiling a keyword adds a
// check to the schema's node. In a check, "seen" collects the members or items that were evaluated, which only
// unevaluatedItems and unevaluatedProperties need.

// applicators compiles the keywords that have subschemas.
func (b *builder) applicators() {
	b.properties()
	if n := b.schema("propertyNames"); n != nil {
		b.add(kindObject, func(v *validator, at int, _ bitset) bool {
			for _, child := range v.children(at) {
				// The token before a member's value is its name.
				if !v.apply(n, child-1, nil) {
					return v.fail(child, "propertyNames", "the name is not allowed")
				}
			}
			return true
		})
	}
	b.items()
	b.contains()
	for _, n := range b.inPlace(b.schemas("allOf")...) {
		// all is for the index of unions, and inPlace for the detection of loops. Only add makes a check.
		b.node.all = append(b.node.all, n)
		b.add(kindAny, n.test)
	}
	b.choice("anyOf")
	b.choice("oneOf")
	if n := b.schema("not"); n != nil {
		b.inPlace(n)
		b.add(kindAny, func(v *validator, at int, _ bitset) bool {
			return !v.apply(n, at, nil) || v.fail(at, "not", "matches a schema that it must not match")
		})
	}
	if condition, then, otherwise := b.schema("if"), b.schema("then"), b.schema("else"); condition != nil {
		// A list of conditions is another way to write a union, so each counts as an alternative.
		b.out.alternatives++
		b.inPlace(condition, then, otherwise)
		b.add(kindAny, func(v *validator, at int, seen bitset) bool {
			if v.apply(condition, at, seen) {
				return then == nil || v.apply(then, at, seen)
			}
			return otherwise == nil || v.apply(otherwise, at, seen)
		})
	}
	for _, n := range b.inPlace(b.schemasByName("dependentSchemas")...) {
		b.ifPresent(n.at-1, n.test)
	}
	b.dependencies()
	// These come last, because they depend on what the others evaluated.
	b.unevaluated("unevaluatedItems", kindArray)
	b.unevaluated("unevaluatedProperties", kindObject)
}

func (n *node) test(v *validator, at int, seen bitset) bool { return v.apply(n, at, seen) }

// schema compiles a keyword's subschema. It returns nil if there is none.
func (b *builder) schema(keyword string) *node {
	if at, ok := b.keywords[keyword]; ok {
		return b.compile(at, b.scope)
	}
	return nil
}

// schemas compiles a keyword's array of subschemas, which must not be empty.
func (b *builder) schemas(keyword string) []*node {
	nodes := b.schemasIn(keyword, kindArray)
	if at, ok := b.keywords[keyword]; ok && len(nodes) == 0 {
		b.refuse(at, "must not be empty")
	}
	return nodes
}

// schemasByName compiles a keyword whose value is an object of subschemas, such as properties. Each subschema's name is
// the token just before it, at n.at-1.
func (b *builder) schemasByName(keyword string) []*node { return b.schemasIn(keyword, kindObject) }

// schemasIn compiles the subschemas in a keyword's array or object. It returns nil if the keyword is absent.
func (b *builder) schemasIn(keyword string, container kind) (nodes []*node) {
	if at, ok := b.keyword(keyword, container); ok {
		for _, child := range b.children(at) {
			nodes = append(nodes, b.compile(child, b.scope))
		}
	}
	return nodes
}

// inPlace records subschemas that apply to the same value as their parent, so that refuseLoops can find endless
// recursion. It returns them.
func (b *builder) inPlace(nodes ...*node) []*node {
	for _, n := range nodes {
		if n != nil {
			b.node.inPlace = append(b.node.inPlace, n)
		}
	}
	return nodes
}

// applyChild validates a member or item against the subschema n, which the keyword rule holds. If n is the schema
// false, the failure gets the name of that keyword, such as additionalProperties, which tells the user more.
func (v *validator) applyChild(rule string, n *node, child int) bool {
	if v.apply(n, child, nil) {
		return true
	}
	if v.failure.rule == ruleFalse {
		v.failure.rule = rule
	}
	return false
}

// properties compiles properties, patternProperties and additionalProperties into one check, because the last applies
// only to the members that the other two do not cover.
func (b *builder) properties() {
	named := map[string]*node{}
	for _, n := range b.schemasByName("properties") {
		name := string(b.text(n.at - 1))
		named[name] = n
		// A declared name is no data, and may appear in logged paths. parts lets the index of a union find its tag.
		b.out.declared[name] = true
		b.node.parts = append(b.node.parts, part{location{in: kindObject, name: name}, n})
	}
	patterned := b.schemasByName("patternProperties")
	var patterns []*pattern
	for _, n := range patterned {
		patterns = append(patterns, b.pattern(n.at-1))
	}
	additional := b.schema("additionalProperties")
	if len(named) == 0 && patterned == nil && additional == nil {
		return
	}
	b.add(kindObject, func(v *validator, at int, seen bitset) bool {
		for i, child := range v.children(at) {
			// child is a member's value, and child-1 its name. known says that properties or a pattern covers the member.
			n, known := lookup(v, named, child)
			// A negative count of steps means that the budget of the validation is spent.
			if v.steps < 0 || known && !v.applyChild("properties", n, child) {
				return false
			}
			for j, p := range patterns {
				if v.matches(p, v.text(child-1)) {
					known = true
					if !v.applyChild("patternProperties", patterned[j], child) {
						return false
					}
				}
			}
			if !known && additional != nil && !v.applyChild("additionalProperties", additional, child) {
				return false
			}
			// Mark the member as evaluated, for unevaluatedProperties.
			if known || additional != nil {
				seen.add(i)
			}
		}
		return true
	})
}

// items compiles the schemas of an array's leading items, by position, and the schema of all others. Draft 2020-12
// calls them prefixItems and items. Draft 7 calls them items, if that is an array, and additionalItems.
func (b *builder) items() {
	prefixRule, restRule := "prefixItems", "items"
	if at, ok := b.keywords["items"]; ok && b.is(at, kindArray) {
		if _, both := b.keywords["prefixItems"]; both || b.draft == draft2020 {
			b.refuse(at, "items takes an array only in draft 7; use prefixItems")
		}
		prefixRule, restRule = "items", "additionalItems"
	} else if b.draft != draft7 {
		b.refuseKeywords("has no effect in draft 2020-12; use prefixItems and items", "additionalItems")
	}
	prefix, rest := b.schemasIn(prefixRule, kindArray), b.schema(restRule)
	for i, n := range prefix {
		// parts lets the index of a union tell alternatives apart by an item.
		b.node.parts = append(b.node.parts, part{location{in: kindArray, position: i}, n})
	}
	if prefix == nil && rest == nil {
		return
	}
	b.add(kindArray, func(v *validator, at int, seen bitset) bool {
		for i, child := range v.children(at) {
			rule, n := restRule, rest
			if i < len(prefix) {
				rule, n = prefixRule, prefix[i]
			}
			if n == nil {
				break
			}
			if !v.applyChild(rule, n, child) {
				return false
			}
			seen.add(i)
		}
		return true
	})
}

// contains compiles contains, minContains and maxContains, which bound the number of items that match a subschema.
func (b *builder) contains() {
	n, low, high := b.schema("contains"), b.natural("minContains", 1), b.natural("maxContains", math.MaxInt32)
	if n == nil {
		return
	}
	lowRule, tooFew := "contains", "has no matching item"
	if low > 1 {
		lowRule, tooFew = "minContains", fmt.Sprintf("must have at least %d matching items", low)
	}
	tooMany := fmt.Sprintf("must have at most %d matching items", high)
	b.add(kindArray, func(v *validator, at int, seen bitset) bool {
		matches := 0
		for i, child := range v.children(at) {
			if v.apply(n, child, nil) {
				matches++
				seen.add(i)
			}
		}
		return (matches >= low || v.fail(at, lowRule, tooFew)) && (matches <= high || v.fail(at, "maxContains", tooMany))
	})
}

// dependencies compiles the keyword dependencies of draft 7. Each entry applies if the object has the named property:
// an array lists other required properties, and anything else is a schema.
func (b *builder) dependencies() {
	at, ok := b.keyword("dependencies", kindObject)
	if !ok {
		return
	}
	for _, child := range b.children(at) {
		if b.is(child, kindArray) {
			b.ifPresent(child-1, b.required("dependencies", child))
			continue
		}
		n := b.compile(child, b.scope)
		b.inPlace(n)
		b.ifPresent(child-1, n.test)
	}
}

// unevaluated compiles unevaluatedItems or unevaluatedProperties. Its subschema applies to the children that no other
// keyword has evaluated, which those keywords record in seen.
func (b *builder) unevaluated(rule string, k kind) {
	n := b.schema(rule)
	if n == nil {
		return
	}
	// This makes apply keep the set seen for this schema.
	b.node.tracks = true
	b.add(k, func(v *validator, at int, seen bitset) bool {
		v.spend(v.count(at))
		for i, child := range v.children(at) {
			if !seen.has(i) && !v.applyChild(rule, n, child) {
				return false
			}
			seen.add(i)
		}
		return true
	})
}
