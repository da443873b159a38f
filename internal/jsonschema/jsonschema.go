// Package jsonschema validates JSON values against a JSON Schema of draft
// 2020-12.
//
// [Compile] refuses a schema that it would not enforce in full, and fetches
// nothing. [Schema.Validate] takes time linear in the size of the value for
// any schema. docs/applications/topics.md#schemas describes the supported keywords, and
// docs/reference/limits.md lists the limits.
//
// A schema and a value are both parsed into a flat list of tokens
// (document.go). Each keyword compiles to one function over the tokens of a
// value (assertions.go, applicators.go). A union looks up its alternatives by
// their tag (choice.go), and results that may be needed again are remembered
// (memo.go).
package jsonschema

import (
	"fmt"
	"sync"
)

// MaxSchemaBytes is the size of the largest schema that Compile accepts. It fits in a control frame.
const MaxSchemaBytes = 60 << 10

const (
	maxValueBytes = 1 << 30 // keeps token positions within 32 bits
	maxDepth      = 128     // of arrays and objects, in a schema or a value
	maxNesting    = 2048    // subschemas being applied at one time

	// One validation may take baseSteps plus stepsPerByte for each byte of the
	// value. A step is one keyword, member, byte or pattern state examined.
	baseSteps    = 100_000
	stepsPerByte = 100
	// Each alternative that may have to be tried adds this to stepsPerByte.
	stepsPerAlternative = 8

	// A validator that grew for a larger value is not reused.
	maxPooledBytes = 4 << 20
)

// The rules of violations that no keyword causes.
const (
	ruleJSON  = "json"
	ruleLimit = "limit"
	ruleFalse = "false" // the schema false
)

// A Schema is a compiled schema. It is safe for concurrent use.
type Schema struct {
	root         *node
	alternatives int             // that may have to be tried in turn
	declared     map[string]bool // the names in properties
	ignored      []ignored
	refinesIDs   bool
}

// RefinesIDs reports whether subschemas that differ have the same $id or $anchor.
func (s *Schema) RefinesIDs() bool { return s.refinesIDs }

// Memory estimates the bytes that validating a value of some size needs at
// most. Its tokens take up to 6 for each byte, and so does the memo or
// uniqueItems.
func Memory(size int) int64 { return 16 * int64(size) }

// A Violation says why a value is not valid. Its fields are printable and at
// most a few hundred bytes long.
type Violation struct {
	Path   string // of the offending value, such as $.items[2].price
	Rule   string // the keyword; "json" for a malformed value, "limit" for one beyond a limit
	Detail string

	// Redacted is Path with * for each name that the schema does not declare.
	// Such a name is data, like the key of a map, and must not be logged.
	Redacted string
}

// Whole returns a violation by a value as a whole.
func Whole(rule, detail string) *Violation {
	return &Violation{Path: "$", Rule: rule, Detail: detail, Redacted: "$"}
}

func (v *Violation) Error() string { return v.Path + ": " + v.Rule + ": " + v.Detail }

var validators = sync.Pool{New: func() any { return new(validator) }}

// Validate returns a violation of the schema by value, or nil if there is
// none. It does not allocate for a typical valid value, once its buffers have
// grown.
func (s *Schema) Validate(value []byte) *Violation {
	v := validators.Get().(*validator)
	violation := v.validate(s, value)
	v.source, v.declared, v.memo = nil, nil, memo{}
	if len(value) <= maxPooledBytes {
		validators.Put(v)
	}
	return violation
}

// A node is a compiled schema or subschema.
type node struct {
	checks  []check
	tracks  bool    // it has an unevaluated keyword
	inPlace []*node // the subschemas that it applies to the same value
	at      int     // its token in the schema

	// Some of what checks demands, for the indexer.
	excluded  kind     // by type
	constants []string // the canonical forms of const or enum, if all are scalars
	parts     []part
	all       []*node // each must match
	either    []*node // one must match
}

// A check is one compiled keyword.
type check struct {
	kinds kind // the values that it applies to
	test  test
}

// A test reports whether the value at a token passes, and sets the validator's
// failure if not. It adds the members or items that it evaluates to seen.
type test func(v *validator, at int, seen bitset) bool

// A bitset holds positions in an array or object. It is nil, and stays empty,
// when no unevaluated keyword needs them.
type bitset []uint64

func (b bitset) has(i int) bool { return b[i/64]&(1<<(i%64)) != 0 }

func (b bitset) add(i int) {
	if b != nil {
		b[i/64] |= 1 << (i % 64)
	}
}

type failure struct {
	at           int
	rule, detail string
}

// A validator holds the state of one validation, and buffers for the next.
type validator struct {
	document
	failure failure
	memo    memo
	steps   int64 // left; negative once a limit is exceeded
	nesting int
	tooDeep bool
	bits    []uint64    // a stack of bitsets
	spans   [][2]uint32 // of the items in scratch, for uniqueItems
	threads []*threads
}

// validate parses a value and applies the schema to it. The work has a budget that grows with the value's size, so that
// no schema and value can occupy the broker for long.
func (v *validator) validate(s *Schema, value []byte) *Violation {
	v.declared = s.declared
	if violation := v.parse(value); violation != nil {
		return violation
	}
	budget := baseSteps + int64(stepsPerByte+stepsPerAlternative*s.alternatives)*int64(len(value))
	v.memo = newMemo(len(value), budget)
	v.steps, v.tooDeep = budget, false
	valid := v.apply(s.root, 0, nil)
	switch {
	case v.tooDeep:
		return Whole(ruleLimit, fmt.Sprintf("validation nests more than %d subschemas", maxNesting))
	case v.steps < 0: // before valid, because "not" inverts the failure
		return Whole(ruleLimit, fmt.Sprintf("validation takes more than %d steps", budget))
	case !valid:
		return v.violation(v.failure)
	}
	return nil
}

// spend takes steps from the budget and reports whether it had them.
func (v *validator) spend(steps int) bool {
	v.steps -= int64(steps)
	return v.steps >= 0
}

// fail records why the value at a token is invalid. It returns false, so that a check can end with "ok || v.fail(...)".
func (v *validator) fail(at int, rule, detail string) bool {
	v.failure = failure{at, rule, detail}
	return false
}

// pushBits returns an empty bitset for n positions. It takes the memory from the stack v.bits, so that validation does
// not allocate, and the caller shortens that stack afterwards.
func (v *validator) pushBits(n int) bitset {
	top, words := len(v.bits), n/64+1
	v.spend(words)
	for range words {
		v.bits = append(v.bits, 0)
	}
	return v.bits[top:]
}

// apply reports whether the value at a token matches the schema n, by running each check that applies to the value's
// type. It fails once the budget of steps or the nesting limit is exceeded. The members or items that n evaluates are
// added to seen, for the unevaluated keywords, but only if n matches.
func (v *validator) apply(n *node, at int, seen bitset) bool {
	if v.nesting == maxNesting {
		v.tooDeep, v.steps = true, -1
	}
	if !v.spend(1 + len(n.checks)) {
		return false
	}
	kind, top := v.tokens[at].kind, len(v.bits)
	var own bitset
	if (seen != nil || n.tracks) && kind&(kindArray|kindObject) != 0 {
		own = v.pushBits(v.count(at))
	}
	v.nesting++
	valid := true
	for i := 0; valid && i < len(n.checks); i++ {
		valid = n.checks[i].kinds&kind == 0 || n.checks[i].test(v, at, own) && v.steps >= 0
	}
	v.nesting--
	if valid {
		for i := range seen {
			seen[i] |= own[i]
		}
	}
	v.bits = v.bits[:top]
	return valid
}
