package jsonschema

import (
	"fmt"
	"slices"
)

// maxIndexWork bounds the subschemas and constants that are visited to index
// the choices of one schema. The choices beyond it try every alternative.
const maxIndexWork = 250_000

// A choice is an anyOf or a oneOf.
type choice struct {
	rule, none   string
	exclusive    bool
	alternatives []*node
	index        *tagIndex // nil = none
}

// A location is where a tag can be: a member, an item, or, if it is zero, the
// value itself. A tag is a scalar that tells the alternatives of a union apart, such as the member
// "type" in {"type":"refund"}.
type location struct {
	in       kind
	name     string
	position int
}

// A part is the subschema of one member or item.
type part struct {
	location
	schema *node
}

// A tagIndex finds the alternatives that the scalar at one location allows. It
// only leaves out alternatives that would fail.
type tagIndex struct {
	location
	byTag    map[string][]*node // by canonical form
	tagged   map[*node]bool     // the alternatives in byTag
	kinds    kind               // that those may match
	longest  int                // of the lists in byTag
	untagged []*node
}

// choice compiles anyOf or oneOf. Its index is built later, when all references are resolved.
func (b *builder) choice(rule string) {
	nodes := b.inPlace(b.schemas(rule)...)
	if nodes == nil {
		return
	}
	c := &choice{rule: rule, exclusive: rule == "oneOf", alternatives: nodes,
		none: fmt.Sprintf("matches none of the %d alternatives", len(nodes))}
	b.node.either = nodes
	b.choices = append(b.choices, c)
	b.add(kindAny, c.test)
}

// test checks a value against an anyOf or oneOf. oneOf fails at the second match. anyOf succeeds at the first, unless
// an unevaluated keyword needs to know what all matching alternatives evaluate.
func (c *choice) test(v *validator, at int, seen bitset) bool {
	// plausible counts the failed alternatives that were not ruled out by a constant or by the value's own type. closest
	// is the failure of the last of them.
	matches, plausible := 0, 0
	var closest failure
	for _, list := range c.candidates(v, at) {
		for _, n := range list {
			switch {
			case !v.apply(n, at, seen):
				if f := v.failure; f.rule != "const" && (f.rule != "type" || f.at != at) {
					plausible, closest = plausible+1, f
				}
			case c.exclusive && matches == 1:
				return v.fail(at, c.rule, "matches more than one alternative")
			case !c.exclusive && seen == nil:
				return true
			default:
				matches++
			}
		}
	}
	// If a type or a constant tag rules out all alternatives but one, as in an
	// optional field or a tagged union, that one's failure says more.
	if matches == 0 && plausible == 1 {
		return v.fail(closest.at, closest.rule, closest.detail)
	}
	return matches > 0 || v.fail(at, c.rule, c.none)
}

// candidates returns the alternatives of a union that a value may match, so that the others need not be tried. With an
// index, those are the alternatives for the value's tag, such as its member "type", and those that have no tag. They
// come as two lists, which saves joining them.
func (c *choice) candidates(v *validator, at int) [2][]*node {
	x := c.index
	if x == nil {
		return [2][]*node{c.alternatives}
	}
	if !v.is(at, x.kinds) {
		return [2][]*node{x.untagged}
	}
	tag, found := v.find(at, x.location)
	if !found { // a tag with a default may be left out
		return [2][]*node{c.alternatives}
	}
	v.scratch = v.scratch[:0]
	// Only scalars are tags. For any other value the key stays empty, and selects no tagged alternative.
	if !v.is(tag, kindArray|kindObject) {
		v.canonical(tag)
	}
	return [2][]*node{x.byTag[string(v.scratch)], x.untagged}
}

// find returns the token of the member or item that p names within the value at a token, and whether it exists. The
// zero location is the value itself.
func (v *validator) find(at int, p location) (int, bool) {
	if !v.is(at, p.in) {
		return at, p == location{}
	}
	for i, child := range v.children(at) {
		v.spend(1 + len(p.name)/64)
		if p.in == kindArray && i == p.position || p.in == kindObject && string(v.text(child-1)) == p.name {
			return child, true
		}
	}
	return 0, false
}

// width returns how many alternatives of a union one value may have to try; Compile raises the budget for validation
// accordingly. An index lowers the number only if its tag is the value itself, because a value can lack a member.
func (c *choice) width() int {
	if x := c.index; x != nil && x.location == (location{}) {
		return x.longest + len(x.untagged)
	}
	return len(c.alternatives)
}

// An indexer reads resolved subschemas without loops. Once its work is used
// up, it answers that they allow anything.
type indexer struct{ work int }

func (ix *indexer) spend(work int) bool {
	ix.work += work
	return ix.work <= maxIndexWork
}

// index builds the index that lets a union skip alternatives. It finds each place, such as a member "type", at which
// alternatives allow only certain constants, and picks the place that rules out the most. It returns nil if no place
// helps.
func (ix *indexer) index(alternatives []*node) *tagIndex {
	var best *tagIndex
	byLocation := map[location]*tagIndex{}
	var all []*tagIndex // in the order of the schema, so that every node picks the same
	for _, n := range alternatives {
		for _, p := range ix.appendLocations([]location{{}}, n) {
			tags := ix.tags(n, p)
			if tags == nil {
				continue
			}
			if byLocation[p] == nil {
				byLocation[p] = &tagIndex{location: p, byTag: map[string][]*node{}, tagged: map[*node]bool{}}
				all = append(all, byLocation[p])
			}
			byLocation[p].add(n, tags, ix.kinds(n))
		}
	}
	most := 0
	for _, x := range all {
		if ruledOut := len(x.tagged) - x.longest; ruledOut > most {
			best, most = x, ruledOut
		}
	}
	if best != nil {
		best.untagged = slices.DeleteFunc(slices.Clone(alternatives), func(n *node) bool { return best.tagged[n] })
	}
	return best
}

// add lists the alternative n under each of its tags. k is the types that n allows.
func (x *tagIndex) add(n *node, tags []string, k kind) {
	x.tagged[n] = true
	x.kinds |= k
	for _, tag := range tags {
		if list := x.byTag[tag]; len(list) == 0 || list[len(list)-1] != n { // oneOf would count it twice
			x.byTag[tag] = append(list, n)
			x.longest = max(x.longest, len(list)+1)
		}
	}
}

// appendLocations appends the members and items for which the schema n allows only certain constants, since those can
// tell the alternatives of a union apart. It also looks into the schemas that n combines.
func (ix *indexer) appendLocations(locations []location, n *node) []location {
	if !ix.spend(1 + len(n.parts)) {
		return locations
	}
	for _, p := range n.parts {
		if ix.tags(p.schema, location{}) != nil {
			locations = append(locations, p.location)
		}
	}
	for _, inner := range n.all {
		locations = ix.appendLocations(locations, inner)
	}
	if n.either != nil { // a tag of all alternatives is one of the first
		locations = ix.appendLocations(locations, n.either[0])
	}
	return locations
}

// tags returns a list of constants that includes every value that the schema n allows at a location, or nil if it finds
// no such list. Of schemas that must all match, the shortest list is enough. For alternatives the lists are joined, and
// each must have one.
func (ix *indexer) tags(n *node, at location) (tags []string) {
	if !ix.spend(1 + len(n.parts) + len(n.constants)) {
		return nil
	}
	if at == (location{}) {
		tags = n.constants
	} else if i := slices.IndexFunc(n.parts, func(p part) bool { return p.location == at }); i >= 0 {
		tags = ix.tags(n.parts[i].schema, location{})
	}
	for _, inner := range n.all {
		if own := ix.tags(inner, at); own != nil && (tags == nil || len(own) < len(tags)) {
			tags = own
		}
	}
	if tags != nil {
		return tags
	}
	for _, inner := range n.either {
		own := ix.tags(inner, at)
		if own == nil || !ix.spend(len(own)) {
			return nil
		}
		tags = append(tags, own...)
	}
	return tags
}

// kinds returns the JSON types that a value matching n can have. The result may include too many, but never too few, so
// an index never skips an alternative that could match.
func (ix *indexer) kinds(n *node) kind {
	if !ix.spend(1) {
		return kindAny
	}
	allowed := ^n.excluded
	for _, inner := range n.all {
		allowed &= ix.kinds(inner)
	}
	if n.either == nil {
		return allowed
	}
	var some kind
	for _, inner := range n.either {
		some |= ix.kinds(inner)
	}
	return allowed & some
}
