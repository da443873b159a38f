package jsonschema

import (
	"errors"
	"fmt"
	"regexp"
	"regexp/syntax"
	"strings"
	"unicode/utf8"
)

const (
	maxPatternBytes = 4096
	maxPatternSize  = 200_000 // states and character ranges in all patterns of a schema
	maxLookaheads   = 8       // nested
)

// A pattern is an ECMA-262 regular expression. It is translated to Go's syntax
// and compiled by regexp/syntax, but run by [validator.search], because package
// regexp has no lookahead and cannot count its work.
type pattern struct {
	program    *syntax.Prog
	anchored   bool
	lookaheads []lookahead // capture group i+1 of the program stands for lookahead i
}

type lookahead struct {
	*pattern
	negated bool
}

// pattern compiles the regular expression at a token. Equal patterns share one program.
func (c *compiler) pattern(at int) *pattern {
	source := string(c.text(at))
	if len(source) > maxPatternBytes {
		c.refuse(at, "the pattern is longer than %d bytes", maxPatternBytes)
	}
	if c.patterns[source] == nil && c.err == nil {
		t := translator{rest: source, size: &c.patternSize}
		p, err := t.compile(0)
		if err != nil {
			c.refuse(at, "pattern %s: %v", quote(source), err)
		}
		c.patterns[source] = p
	}
	return c.patterns[source]
}

// A translator reads a pattern as ECMA-262 does with the flag u. As without
// that flag, anything but an ASCII letter or digit may be escaped, and a lone
// brace or ] is literal, unless other dialects give it a meaning.
type translator struct {
	rest string
	size *int
}

// The characters of \s and \S. Both begin and end with a range, so that a
// hyphen beside them cannot form another.
const (
	spaces    = `\t-\r \xa0\x{1680}\x{2028}\x{2029}\x{202f}\x{205f}\x{3000}\x{feff}\x{2000}-\x{200a}`
	nonSpaces = `\x00-\x08\x0e-\x1f!-\x9f\xa1-\x{167f}\x{1681}-\x{1fff}\x{200b}-\x{2027}\x{202a}-\x{202e}` +
		`\x{2030}-\x{205e}\x{2060}-\x{2fff}\x{3001}-\x{fefe}\x{ff00}-\x{10ffff}`
)

var (
	groupStart = regexp.MustCompile(`^\((\?:|\?P?<[\pL_$][\pL\pN_$]*>)?`)
	property   = regexp.MustCompile(`^(\\[pP]\{)(?:Script=|sc=|General_Category=|gc=)?(\w+\})`)
	sameEscape = regexp.MustCompile(`^\\([dDwWbBfnrtv]|x[[:xdigit:]]{2})`) // Go reads these in the same way
	literal    = regexp.MustCompile(`^\\([^[:alnum:]])`)
	codePoint  = regexp.MustCompile(`^\\u(\{[[:xdigit:]]+\})`)
	control    = regexp.MustCompile(`^\\(c[A-Za-z]|0\d?)`)
	repetition = regexp.MustCompile(`^\{0*(\d+)(?:(,)(?:0*(\d+))?)?\}`) // Go takes one with leading zeros for text

	// Python or Rust gives these a meaning. As text, they would refuse the values that their author expects.
	looseRepetition = regexp.MustCompile(`^\{[ ,]*\d[\d ,]*\}`)
	posixClass      = regexp.MustCompile(`^\[:\^?[a-z]+:\]`)
)

func (t *translator) take(prefix string) (ok bool) {
	t.rest, ok = strings.CutPrefix(t.rest, prefix)
	return ok
}

// match consumes the text that re matches at the start of the remaining pattern, and returns its groups. It returns
// nil, and consumes nothing, if re does not match.
func (t *translator) match(re *regexp.Regexp) []string {
	groups := re.FindStringSubmatch(t.rest)
	if groups != nil {
		t.take(groups[0])
	}
	return groups
}

// compile translates the whole pattern, or at depth > 0 the rest of a lookahead, to Go's syntax and compiles it. All
// groups become non-capturing. Each lookahead is compiled separately, and leaves an empty capture group in its
// position, at which search runs it.
func (t *translator) compile(depth int) (*pattern, error) {
	if depth > maxLookaheads {
		return nil, fmt.Errorf("lookaheads nest more than %d deep", maxLookaheads)
	}
	p := new(pattern)
	var out strings.Builder
	// open counts the open groups, and inClass says that the position is within brackets.
	for open, inClass := 0, false; ; {
		if t.rest == "" && depth > 0 {
			return nil, errors.New("missing closing )")
		}
		// The pattern ends with the text, and a lookahead with its own closing parenthesis.
		if t.rest == "" || depth > 0 && open == 0 && !inClass && t.take(")") {
			return p, t.finish(p, out.String())
		}
		next, err := "", error(nil)
		switch c := t.rest[0]; {
		case c == '\\':
			next, err = t.escape(inClass)
		case inClass && t.match(posixClass) != nil:
			err = errors.New("a POSIX class is not supported; write ranges, such as [a-z]")
		case inClass && t.take("["):
			next = `\[`
		case inClass:
			inClass = c != ']'
			next, t.rest = t.rest[:1], t.rest[1:]
		case c == '{':
			next, err = t.brace()
		case t.take("[]"):
			// In ECMAScript, [] matches nothing, [^] matches anything, and a dot excludes four line terminators. Go
			// differs in all three.
			next = `[^\x00-\x{10ffff}]`
		case t.take("[^]"):
			next = `(?s:.)`
		case t.take("."):
			next = `[^\n\r\x{2028}\x{2029}]`
		case strings.HasPrefix(t.rest, "(?=") || strings.HasPrefix(t.rest, "(?!"):
			l := lookahead{negated: t.rest[2] == '!'}
			t.rest = t.rest[3:]
			l.pattern, err = t.compile(depth + 1)
			p.lookaheads, next = append(p.lookaheads, l), "()"
		case t.take("(?<=") || t.take("(?<!"):
			err = errors.New("lookbehind is not supported")
		case t.match(groupStart) != nil:
			open, next = open+1, "(?:"
			if t.take("?") {
				err = errors.New("flags and other (? groups are not supported")
			}
		default:
			inClass = c == '['
			if c == ')' {
				open--
			}
			next, t.rest = t.rest[:1], t.rest[1:]
		}
		if err != nil {
			return nil, err
		}
		out.WriteString(next)
	}
}

// brace translates a repetition such as {2,5}, or a literal brace.
func (t *translator) brace() (string, error) {
	if m := t.match(repetition); m != nil {
		return "{" + m[1] + m[2] + m[3] + "}", nil
	}
	if m := t.match(looseRepetition); m != nil {
		return "", fmt.Errorf("the repetition %s is not supported; write {0,5} with its minimum and without spaces", quote(m[0]))
	}
	t.take("{")
	return `\{`, nil
}

// escape translates the backslash escape at the start of t.rest to Go's syntax. inClass says that it is inside
// brackets, where \b is a backspace and \s must not add brackets of its own.
func (t *translator) escape(inClass bool) (string, error) {
	class := func(ranges string) (string, error) {
		if inClass {
			return ranges, nil
		}
		return "[" + ranges + "]", nil
	}
	switch {
	case t.take(`\s`):
		return class(spaces)
	case t.take(`\S`):
		return class(nonSpaces)
	case inClass && t.take(`\b`):
		return `\x08`, nil
	}
	// These escapes mean the same in both syntaxes.
	if m := t.match(sameEscape); m != nil {
		return m[0], nil
	}
	if m := t.match(literal); m != nil {
		return fmt.Sprintf(`\x{%x}`, []rune(m[1])[0]), nil
	}
	if m := t.match(property); m != nil {
		return m[1] + m[2], nil
	}
	if m := t.match(codePoint); m != nil {
		return `\x` + m[1], nil
	}
	if r, size := unescape([]byte(t.rest[:min(len(t.rest), 12)])); size > 0 {
		t.rest = t.rest[size:]
		return fmt.Sprintf(`\x{%x}`, r), nil
	}
	// A lone surrogate is allowed, because it can be the end of a range.
	if r, ok := codeUnit([]byte(t.rest[:min(len(t.rest), 6)])); ok {
		t.rest = t.rest[6:]
		return fmt.Sprintf(`\x{%x}`, r), nil
	}
	// What remains is \0, a control character such as \cA, or an error.
	_, size := utf8.DecodeRuneInString(t.rest[1:])
	escape := t.rest[:1+size]
	if m := t.match(control); m != nil && m[1] == "0" {
		return `\x00`, nil
	} else if m != nil && m[1][0] == 'c' {
		return fmt.Sprintf(`\x{%x}`, m[1][1]%32), nil
	}
	return "", fmt.Errorf("the escape or backreference %s is not supported", quote(escape))
}

// finish compiles the translated pattern into p, unless the schema's patterns would become too large.
func (t *translator) finish(p *pattern, translated string) error {
	tree, err := syntax.Parse(translated, syntax.Perl)
	if problem, ok := errors.AsType[*syntax.Error](err); ok {
		return fmt.Errorf("%s: %s", problem.Code, quote(problem.Expr))
	} else if err != nil {
		return err
	}
	if *t.size += treeSize(tree, 1); *t.size > maxPatternSize {
		return fmt.Errorf("the schema's patterns have more than %d states", maxPatternSize)
	}
	if p.program, err = syntax.Compile(tree.Simplify()); err != nil {
		return err
	}
	p.anchored = p.program.StartCond()&syntax.EmptyBeginText != 0
	return nil
}

// treeSize estimates the size of a regular expression's program before it is built, so that a short pattern with nested
// repetitions cannot exhaust memory. copies is how often the enclosing repetitions duplicate this part. The copies of a
// character class share its ranges.
func treeSize(tree *syntax.Regexp, copies int) int {
	size := copies + len(tree.Rune)
	if tree.Op == syntax.OpLiteral {
		size = copies * len(tree.Rune)
	}
	if tree.Op == syntax.OpRepeat {
		copies *= max(tree.Min, tree.Max, 1)
		size += copies
	}
	for _, sub := range tree.Sub {
		size += treeSize(sub, copies)
	}
	return size
}
