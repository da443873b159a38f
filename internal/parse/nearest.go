package parse

import (
	"regexp"
	"slices"
	"strings"
)

// Suggestion returns "; did you mean NAME?" for the name that word most likely misspells, or nothing.
func Suggestion(word string, names []string) string {
	if near := Nearest(word, names); near != "" && !slices.Contains(names, word) {
		return "; did you mean " + near + "?"
	}
	return ""
}

// Nearest returns the name that word was most likely meant to be, or "". That is the name with the fewest inserted,
// removed or replaced bytes, at most two and fewer than half of the word. A word without a dot is also compared with
// the last part of dotted names. Ties go to the name with the longest common prefix and suffix, and then to the
// first. If no name is near, a word that ends like a setting of Kafka, such as retention.ms, is tried without that end.
func Nearest(word string, names []string) string {
	word = strings.ToLower(word)
	best := nearest(word, names)
	if stem := kafkaSuffix.ReplaceAllString(word, ""); best == "" && stem != word {
		return nearest(stem, names)
	}
	return best
}

var kafkaSuffix = regexp.MustCompile(`[._-](ms|policy|type)$`)

// nearest is Nearest for a word in lower case, as it is.
func nearest(word string, names []string) string {
	best, bestDistance, bestCommon := "", min(2, len(word)/2)+1, 0
	for _, name := range names {
		if name == "" {
			continue
		}
		d := distance(word, strings.ToLower(name))
		if _, last, dotted := strings.CutLast(name, "."); dotted && !strings.Contains(word, ".") {
			d = min(d, distance(word, strings.ToLower(last)))
		}
		common := shared(word, strings.ToLower(name))
		if d < bestDistance || d == bestDistance && best != "" && common > bestCommon {
			best, bestDistance, bestCommon = name, d, common
		}
	}
	return best
}

// shared returns the total length of the common prefix and suffix of a and b, without overlap. Nearest uses it to
// choose between names that are equally many edits away.
func shared(a, b string) int {
	n := min(len(a), len(b))
	front := 0
	for front < n && a[front] == b[front] {
		front++
	}
	back := 0
	for front+back < n && a[len(a)-1-back] == b[len(b)-1-back] {
		back++
	}
	return front + back
}

// distance is the Levenshtein distance of a and b in bytes, by the row method
// of Wagner and Fischer (1974). Words longer than 64 bytes are far from all.
func distance(a, b string) int {
	if len(a) > 64 || len(b) > 64 {
		return 64
	}
	var rows [2][65]int
	previous, current := &rows[0], &rows[1]
	for j := range len(b) + 1 {
		previous[j] = j
	}
	for i := range len(a) {
		current[0] = i + 1
		for j := range len(b) {
			replaced := previous[j]
			if a[i] != b[j] {
				replaced++
			}
			current[j+1] = min(previous[j+1]+1, current[j]+1, replaced)
		}
		previous, current = current, previous
	}
	return previous[len(b)]
}
