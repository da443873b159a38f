package compat

import (
	"regexp"
	"slices"
	"strings"
)

var (
	codeSpan = regexp.MustCompile("`([^`\n]+)`")
	word     = regexp.MustCompile(`[\w-]+`)

	// omitted matches what a name has in the manual but not in a fact: the program, and the prefix and the placeholders of a route.
	omitted = regexp.MustCompile(`^millrace |/v1\b|\{\w+\}`)

	// plainValue matches a text that occurs in many facts, and names none of them.
	plainValue = regexp.MustCompile(`^(true|false|null|string|[^a-zA-Z]*)$`)
)

// changedNames are the texts in backquotes in a section of the changelog.
type changedNames []string

// unreleasedNames returns the names in the section Unreleased.
func unreleasedNames(changelog string) (names changedNames) {
	_, section, _ := strings.Cut(changelog, "\n## Unreleased\n")
	section, _, _ = strings.Cut(section, "\n## ")
	for _, span := range codeSpan.FindAllStringSubmatch(section, -1) {
		names = append(names, span[1])
	}
	return names
}

// findIn returns the longest name whose words all occur in a fact, in their order, or "" if there is none.
func (names changedNames) findIn(fact string) (found string) {
	words := word.FindAllString(fact, -1)
	for _, name := range names {
		text := omitted.ReplaceAllString(name, "")
		if len(name) > len(found) && !plainValue.MatchString(text) && isSubsequence(word.FindAllString(text, -1), words) {
			found = name
		}
	}
	return found
}

func isSubsequence(part, whole []string) bool {
	for _, w := range part {
		i := slices.Index(whole, w)
		if i < 0 {
			return false
		}
		whole = whole[i+1:]
	}
	return true
}
