package certs

import (
	"fmt"
	"regexp"
	"regexp/syntax"
	"slices"
	"strings"
	"unicode"
)

// Go and Java treat the case of letters outside ASCII differently. With Go's rules, a mapping would give some names to
// certificates that do not get them in Kafka.

// patternToken is one element of a regular expression: flags with or without a group, the start of a named group, a
// character class, quoted text, an escape or a character.
var patternToken = regexp.MustCompile(`(?s)\(\?[a-zA-Z-]*[:)]|\(\?P?<\w+>|\[\^?\]?(?:\\.|[^\]])*\]|\\Q.*?(?:\\E|$)|` +
	`\\[pPx]\{[^}]*\}|\\[pP].|\\x..|\\[0-7]{1,3}|\\.|.`)

// foldOnlyASCII rewrites a valid pattern so that the flag i has its meaning in Java, where it applies only to ASCII
// letters. In Go, (?i)s also matches ſ. The result lists both cases of each letter, and has no such flag.
func foldOnlyASCII(pattern string) string {
	var out strings.Builder
	folding := false
	var outside []bool // the value of folding around each open group
	for _, token := range patternToken.FindAllString(pattern, -1) {
		if token[0] == '(' && !strings.HasSuffix(token, ")") {
			outside = append(outside, folding)
		}
		switch {
		case strings.HasPrefix(token, "(?") && !strings.HasSuffix(token, ">"):
			token, folding = withoutFoldFlag(token, folding)
		case token == ")":
			folding, outside = outside[len(outside)-1], outside[:len(outside)-1]
		case folding:
			token = inBothCases(token)
		}
		out.WriteString(token)
	}
	return out.String()
}

// withoutFoldFlag removes i from flags such as (?is) or (?-i:, and returns whether it applies after them.
func withoutFoldFlag(token string, before bool) (rest string, folding bool) {
	on, off, _ := strings.Cut(token[len("(?"):len(token)-1], "-")
	folding = (before || strings.Contains(on, "i")) && !strings.Contains(off, "i")
	return "(?" + strings.ReplaceAll(on, "i", "") + "-i" + off + token[len(token)-1:], folding
}

// inBothCases returns a token that also matches the other case of its ASCII letters.
func inBothCases(token string) string {
	if strings.HasPrefix(token, `\p`) || strings.HasPrefix(token, `\P`) {
		return "(?i:" + token + ")" // Java folds a Unicode category as a whole
	}
	// A negated class excludes both cases, so its letters are folded before the negation.
	listed, negated := strings.CutPrefix(token, "[^")
	if negated && listed[0] == '^' {
		listed = `\` + listed
	}
	if negated {
		listed = "[" + listed
	}
	parsed, err := syntax.Parse(listed, syntax.Perl)
	switch {
	case err != nil: // an operator, such as *
		return token
	case parsed.Op == syntax.OpCharClass && len(parsed.Rune) > 0:
		return classOf(parsed.Rune, negated)
	// A literal with FoldCase was a class such as [Éé]. One without letters may be a part of a repetition such as {2}.
	case parsed.Op == syntax.OpLiteral && parsed.Flags&syntax.FoldCase == 0 && slices.ContainsFunc(parsed.Rune, unicode.IsLetter):
		var text string
		for _, r := range parsed.Rune {
			text += classOf([]rune{r, r}, negated)
		}
		return text
	}
	return token
}

// classOf returns a character class with the ranges, which are pairs of a first and a last character, and with the other
// case of their ASCII letters.
func classOf(ranges []rune, negated bool) string {
	class := "["
	if negated {
		class += "^"
	}
	for i := 0; i < len(ranges); i += 2 {
		first, last := ranges[i], ranges[i+1]
		class += fmt.Sprintf(`\x{%x}-\x{%x}`, first, last)
		for r := first; r <= min(last, 'z'); r++ {
			if unicode.IsLetter(r) {
				class += string(unicode.ToLower(r)) + string(unicode.ToUpper(r))
			}
		}
	}
	return class + "]"
}

// finalSigma finds a capital sigma at the end of a word.
var finalSigma = regexp.MustCompile(`([\p{Lu}\p{Ll}\p{Lt}]\p{M}*)Σ($|[^\p{Lu}\p{Ll}\p{Lt}\p{M}])`)

// toLower is Java's String.toLowerCase. Unlike strings.ToLower, it keeps the dot of İ, and writes a final sigma as ς.
func toLower(name string) string {
	name = finalSigma.ReplaceAllString(name, "${1}ς${2}")
	return strings.ToLower(strings.ReplaceAll(name, "İ", "i\u0307"))
}
