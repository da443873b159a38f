package jsonschema

import (
	"bytes"
	"cmp"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"
)

// A schema and a value are each a flat list of tokens, and "at" is the index of one token. Compiling a keyword adds a
// check to the schema's node. Checks spend steps of a budget, which bounds the time of one validation.

// typeNames is in the order of the bits of kind.
var typeNames = []string{"null", "boolean", "number", "string", "array", "object", "integer"}

func (k kind) String() string {
	var names []string
	for i, name := range typeNames {
		if k&(1<<i) != 0 {
			names = append(names, name)
		}
	}
	return strings.Join(names, " or ")
}

// assertions compiles the keywords that have no subschema.
func (b *builder) assertions() {
	b.types()
	if at, ok := b.keyword("const", kindAny); ok {
		b.oneOfValues("const", "must be ", []int{at})
	}
	if at, ok := b.keyword("enum", kindArray); ok {
		var values []int
		for _, child := range b.children(at) {
			values = append(values, child)
		}
		b.oneOfValues("enum", "must be one of ", values)
	}
	// The two numbers are the lowest and the highest allowed result of comparing the value with the bound.
	b.bound("minimum", "at least", 0, 1)
	b.bound("maximum", "at most", -1, 0)
	b.bound("exclusiveMinimum", "greater than", 1, 1)
	b.bound("exclusiveMaximum", "less than", -1, -1)
	b.multipleOf()
	b.size("Length", kindString, "characters")
	b.size("Items", kindArray, "items")
	b.size("Properties", kindObject, "properties")
	if at, ok := b.keyword("pattern", kindString); ok {
		p, detail := b.pattern(at), "must match "+quote(string(b.text(at)))
		b.add(kindString, func(v *validator, at int, _ bitset) bool {
			return v.matches(p, v.text(at)) || v.fail(at, "pattern", detail)
		})
	}
	if at, ok := b.keyword("uniqueItems", kindBoolean); ok && b.text(at)[0] == 't' {
		b.add(kindArray, uniqueItems)
	}
	if at, ok := b.keywords["required"]; ok {
		b.add(kindObject, b.required("required", at))
	}
	if at, ok := b.keyword("dependentRequired", kindObject); ok {
		for _, child := range b.children(at) {
			b.ifPresent(child-1, b.required("dependentRequired", child))
		}
	}
}

// number parses the number at a token, and charges the work to the budget.
func (v *validator) number(at int) decimal {
	v.spend(len(v.text(at)))
	return parseDecimal(v.text(at))
}

// types compiles the keyword type, which is one name or an array of names. Its check runs only for values of other
// kinds, and fails them. The exception is a number without a fraction, if integer is allowed.
func (b *builder) types() {
	at, ok := b.keyword("type", kindString|kindArray)
	if !ok {
		return
	}
	var allowed kind
	for name := at; name < b.after(at); name++ {
		if name == at && b.is(at, kindArray) || !b.expect(name, kindString) {
			continue
		}
		if i := slices.Index(typeNames, string(b.text(name))); i >= 0 {
			allowed |= 1 << i
		} else {
			b.refuse(name, "type %s does not exist", quote(string(b.text(name))))
		}
	}
	if allowed == 0 {
		b.refuse(at, "must not be empty")
	}
	// excluded tells the index of a union which kinds cannot match. An integer is of the kind number.
	b.node.excluded = ^allowed
	if allowed&kindInteger != 0 {
		b.node.excluded &^= kindNumber
	}
	detail := "must be of type " + allowed.String()
	b.add(^allowed, func(v *validator, at int, _ bitset) bool {
		return allowed&kindInteger != 0 && v.is(at, kindNumber) && v.number(at).isInteger() || v.fail(at, "type", detail)
	})
}

// canonical appends the canonical form of a value to v.scratch, so that it can be compared with others byte for byte.
// It charges the work to the validation's budget.
func (v *validator) canonical(at int) {
	size := len(v.scratch)
	v.scratch = v.appendCanonical(v.scratch, at)
	v.spend(len(v.scratch) - size)
	for end := v.after(at); at < end; at++ {
		if v.is(at, kindNumber) { // its text can be far longer than its canonical form
			v.spend(len(v.text(at)))
		}
	}
}

// oneOfValues compiles const or enum, whose allowed values are at the given tokens. Values are compared in their
// canonical form, so that 1.0 equals 1 and the order of members does not matter. The error shows the first few.
func (b *builder) oneOfValues(rule, detail string, values []int) {
	const maxShown = 5
	set := map[string]bool{}
	var kinds kind
	var shown []string
	for i, at := range values {
		set[string(b.appendCanonical(nil, at))] = true
		kinds |= b.tokens[at].kind
		switch {
		case i > maxShown:
		case i == maxShown:
			shown = append(shown, "...")
		case b.is(at, kindArray|kindObject):
			shown = append(shown, "the "+b.tokens[at].kind.String()+" in the schema")
		case b.is(at, kindString):
			shown = append(shown, quote(string(b.text(at))))
		default:
			shown = append(shown, shorten(string(b.text(at))))
		}
	}
	// Scalar constants can serve as the tag by which the index of a union picks an alternative.
	if kinds&(kindArray|kindObject) == 0 {
		b.node.constants = slices.Collect(maps.Keys(set))
	}
	detail += cmp.Or(strings.Join(shown, ", "), "no values")
	b.add(kindAny, func(v *validator, at int, _ bitset) bool {
		v.scratch = v.scratch[:0]
		// A value of another kind cannot be in the set, so its canonical form is not built.
		if v.is(at, kinds) {
			v.canonical(at)
		}
		return set[string(v.scratch)] || v.fail(at, rule, detail)
	})
}

// uniqueItems checks that no two items of an array are equal. It sorts their canonical forms, because comparing all
// pairs would take quadratic time.
func uniqueItems(v *validator, at int, _ bitset) bool {
	v.scratch, v.spans = v.scratch[:0], slices.Grow(v.spans[:0], v.count(at))
	for _, child := range v.children(at) {
		from := len(v.scratch)
		v.canonical(child)
		v.spans = append(v.spans, [2]uint32{uint32(from), uint32(len(v.scratch))})
	}
	compare := func(a, b [2]uint32) int { return bytes.Compare(v.scratch[a[0]:a[1]], v.scratch[b[0]:b[1]]) }
	slices.SortFunc(v.spans, compare)
	for i := 1; i < len(v.spans); i++ {
		if compare(v.spans[i-1], v.spans[i]) == 0 {
			return v.fail(at, "uniqueItems", "has two equal items")
		}
	}
	return true
}

// bound compiles one of minimum, maximum, exclusiveMinimum and exclusiveMaximum. Comparing a number with the keyword's
// value gives -1, 0 or 1, and the number passes if that result is from low to high. relation is the wording for the
// error, such as "at least".
func (b *builder) bound(rule, relation string, low, high int) {
	at, ok := b.keyword(rule, kindNumber)
	if !ok {
		return
	}
	limit, detail := parseDecimal(b.text(at)), "must be "+relation+" "+shorten(string(b.text(at)))
	b.add(kindNumber, func(v *validator, at int, _ bitset) bool {
		order := v.number(at).compare(limit)
		return low <= order && order <= high || v.fail(at, rule, detail)
	})
}

// multipleOf compiles that keyword. The check uses exact decimal arithmetic, because in floating point 0.3 is no
// multiple of 0.1.
func (b *builder) multipleOf() {
	at, ok := b.keyword("multipleOf", kindNumber)
	if !ok {
		return
	}
	divisor, detail := parseDecimal(b.text(at)), "must be a multiple of "+shorten(string(b.text(at)))
	if divisor.sign <= 0 || divisor.length() > maxDivisorDigits {
		b.refuse(at, "must be greater than 0, with at most %d significant digits", maxDivisorDigits)
	}
	b.add(kindNumber, func(v *validator, at int, _ bitset) bool {
		v.spend(2 * divisor.length())
		return v.number(at).isMultipleOf(divisor) || v.fail(at, "multipleOf", detail)
	})
}

// natural returns the value of a keyword that takes a count, such as minItems, or absent if the schema lacks the
// keyword. It refuses a value that is negative or has a fraction. Counts that no value can reach are all returned as
// math.MaxInt32.
func (b *builder) natural(keyword string, absent int) int {
	at, ok := b.keyword(keyword, kindNumber)
	if !ok {
		return absent
	}
	d := parseDecimal(b.text(at))
	if d.sign < 0 || !d.isInteger() {
		b.refuse(at, "must be an integer, 0 or greater")
		return absent
	}
	if d.exponent > maxDivisorDigits {
		return math.MaxInt32
	}
	return int(min(d.remainder(int(d.scale()), math.MaxUint64), math.MaxInt32))
}

// size compiles a pair of keywords such as minItems and maxItems.
func (b *builder) size(suffix string, k kind, unit string) {
	minRule, maxRule := "min"+suffix, "max"+suffix
	low, high := b.natural(minRule, 0), b.natural(maxRule, math.MaxInt32)
	if low == 0 && high == math.MaxInt32 {
		return
	}
	tooFew, tooMany := "must have at least "+strconv.Itoa(low)+" "+unit, "must have at most "+strconv.Itoa(high)+" "+unit
	b.add(k, func(v *validator, at int, _ bitset) bool {
		n := v.count(at)
		if k == kindString {
			v.spend(len(v.text(at)) / 4)
			n = utf8.RuneCount(v.text(at))
		}
		return (n >= low || v.fail(at, minRule, tooFew)) && (n <= high || v.fail(at, maxRule, tooMany))
	})
}

// lookup looks up the name of an object's member in a table, and charges the work to the validation's budget. child is
// the token of the member's value, which follows its name.
func lookup[T any](v *validator, table map[string]T, child int) (T, bool) {
	v.spend(1 + len(v.text(child-1))/16)
	entry, ok := table[string(v.text(child-1))]
	return entry, ok
}

// required returns the test that an object has every property named in the array at this token. It reads the object's
// members once, and marks the names that it finds.
func (b *builder) required(rule string, at int) test {
	if !b.expect(at, kindArray) {
		return nil
	}
	positions := map[string]int{}
	var details []string
	for _, child := range b.children(at) {
		if !b.expect(child, kindString) {
			return nil
		}
		name := string(b.text(child))
		if _, repeated := positions[name]; !repeated {
			positions[name] = len(details)
			details = append(details, "lacks the property "+quote(name))
		}
	}
	return func(v *validator, at int, _ bitset) bool {
		// The set is popped at once. It stays valid, because nothing below pushes another.
		top := len(v.bits)
		present := v.pushBits(len(details))
		v.bits = v.bits[:top]
		for _, child := range v.children(at) {
			if i, ok := lookup(v, positions, child); ok {
				present.add(i)
			}
		}
		for i, detail := range details {
			if !present.has(i) {
				return v.fail(at, rule, detail)
			}
		}
		return true
	}
}

// ifPresent adds a check that runs the test t only on objects that have a certain member, as dependentRequired and
// dependentSchemas need. nameAt is the schema's token with that member's name.
func (b *builder) ifPresent(nameAt int, t test) {
	member := location{in: kindObject, name: string(b.text(nameAt))}
	b.add(kindObject, func(v *validator, at int, seen bitset) bool {
		_, present := v.find(at, member)
		return !present || t(v, at, seen)
	})
}
