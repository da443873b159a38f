package certs

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"unicode/utf8"
)

// Mapping turns distinguished names into user names, as Kafka's ssl.principal.mapping.rules does. It is immutable.
type Mapping struct{ rules []mappingRule }

// mappingRule is one rule. The zero value is DEFAULT. In first and next, group 1 is the match of the rule's pattern.
type mappingRule struct {
	whole      *regexp.Regexp // matches a whole name
	first      *regexp.Regexp
	next       *regexp.Regexp // skips one character, which gives ^ and \b their context
	template   string         // for Regexp.ExpandString
	letterCase string         // L, U or empty
}

var (
	ruleSyntax = regexp.MustCompile(`^(?:DEFAULT|RULE:((?:\\.|[^\\/])*)/((?:\\.|[^\\/])*)/([LU]?))\s*(?:,|$)`)

	// nestedClass finds a union or intersection of character classes, which Go would accept with another meaning.
	nestedClass = regexp.MustCompile(`^(?:\\.|[^\\])*\[(?:\\.|[^\\\]])*(?:\[|&&)`)

	// replacementPart is an escaped character, a named group, a numbered group, or text.
	replacementPart = regexp.MustCompile(`^(?:\\(.)|\$\{([A-Za-z]\w*)\}|\$(\d+)|([^\\$]+))`)
)

// ParseMapping reads a comma-separated list of rules. It returns nil for "off" and "".
func ParseMapping(text string) (*Mapping, error) {
	if text == "" || text == "off" {
		return nil, nil
	}
	const separators = ", \t\r\n"
	m := &Mapping{}
	for text = strings.TrimLeft(text, separators); text != "" || len(m.rules) == 0; {
		found := ruleSyntax.FindStringSubmatch(text)
		if found == nil {
			return nil, fmt.Errorf("rule %d is neither DEFAULT nor RULE:PATTERN/REPLACEMENT/ with an optional L or U", len(m.rules)+1)
		}
		rule := mappingRule{letterCase: found[3]}
		if strings.HasPrefix(text, "RULE:") {
			if err := rule.compile(found[1], found[2]); err != nil {
				return nil, fmt.Errorf("rule %d: %w", len(m.rules)+1, err)
			}
		}
		m.rules = append(m.rules, rule)
		text = strings.TrimLeft(text[len(found[0]):], separators)
	}
	return m, nil
}

// compile prepares a rule that Kafka would run with Java's regular expressions. It refuses the syntax that Go would
// read differently. The pattern is compiled three times: to match a whole name, and to find the first and the following
// matches for the replacement.
func (r *mappingRule) compile(pattern, replacement string) error {
	if nestedClass.MatchString(pattern) {
		return errors.New("nested character classes and && are not supported")
	}
	plain, err := regexp.Compile(pattern)
	if err != nil {
		return err
	}
	pattern = foldOnlyASCII(pattern)
	if r.whole, err = regexp.Compile(`\A(?:` + pattern + `)\z`); err != nil {
		return err
	}
	if r.first, err = regexp.Compile(`(` + pattern + `)`); err != nil {
		return err
	}
	if r.next, err = regexp.Compile(`(?s:.)(` + pattern + `)`); err != nil {
		return err
	}
	r.template, err = templateOf(replacement, plain)
	return err
}

// templateOf translates the replacement of a mapping rule, which Kafka writes in Java's syntax, into a template for
// package regexp.
func templateOf(replacement string, pattern *regexp.Regexp) (template string, err error) {
	for replacement != "" {
		part := replacementPart.FindStringSubmatch(replacement)
		if part == nil {
			return "", errors.New(`a $ in the replacement names no group; a literal one is \$`)
		}
		replacement = replacement[len(part[0]):]
		escaped, name, digits, text := part[1], part[2], part[3], part[4]
		switch {
		case name != "" && pattern.SubexpIndex(name) < 0:
			return "", fmt.Errorf("the pattern has no group %s", name)
		case name != "":
			template += part[0]
		case digits != "":
			template += groupReference(digits, pattern.NumSubexp())
		default:
			template += strings.ReplaceAll(escaped+text, "$", "$$")
		}
	}
	return template, nil
}

// groupReference translates the digits after a $ in a Java replacement into a reference for package regexp. Like Java,
// it takes as many digits as name a group, and leaves the rest as text. The number rises by one, because compile wraps
// the pattern in a group. If no group matches, Kafka keeps the reference as text.
func groupReference(digits string, groups int) string {
	for end := len(digits); end > 0; end-- {
		if n, err := strconv.Atoi(digits[:end]); err == nil && n <= groups {
			return fmt.Sprintf("${%d}%s", n+1, digits[end:])
		}
	}
	return "$$" + digits
}

// userOf returns the user name that the first matching rule makes of the certificate's subject, or of its URI if it has
// no subject. The rule DEFAULT keeps the name unchanged. The result is "" if no rule matches.
func (m *Mapping) userOf(c Certificate) string {
	name := cmp.Or(c.Subject, c.URI)
	for _, r := range m.rules {
		switch {
		case r.whole == nil:
			// A rule without a pattern is DEFAULT.
			return name
		case !r.whole.MatchString(name):
		case r.letterCase == "L":
			return toLower(r.replaceAll(name))
		case r.letterCase == "U":
			return strings.ToUpper(r.replaceAll(name))
		default:
			return r.replaceAll(name)
		}
	}
	return ""
}

// replaceAll is Java's String.replaceAll. Unlike Go's, it also replaces an empty match directly after another match.
func (r *mappingRule) replaceAll(name string) string {
	var out []byte
	copied := 0
	search, from := r.first, 0
	for {
		match := search.FindStringSubmatchIndex(name[from:])
		if match == nil {
			return string(out) + name[copied:]
		}
		start, end := from+match[2], from+match[3]
		out = append(out, name[copied:start]...)
		out = search.ExpandString(out, r.template, name[from:], match)
		copied = end
		_, context := utf8.DecodeLastRuneInString(name[start:end]) // 0 after an empty match, so the search advances
		search, from = r.next, end-context
	}
}
