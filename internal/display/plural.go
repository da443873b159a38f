package display

import "fmt"

// This file makes the words of a message agree with a count.

type integer interface {
	~int | ~int32 | ~int64 | ~uint32 | ~uint64
}

// Count returns "1 noun" or "n nouns". The noun must form its plural with s.
func Count[N integer](n N, noun string) string {
	return fmt.Sprintf("%d %s", n, Plural(n, noun, noun+"s"))
}

// AtMost marks text, which words the upper bound n, as a bound. A bound of 0 is exact.
func AtMost[N integer](n N, text string) string {
	if n == 0 {
		return text
	}
	return "at most " + text
}

// Plural returns one if n is 1, and otherwise many. It is for verbs and irregular nouns.
func Plural[N integer](n N, one, many string) string {
	if n == 1 {
		return one
	}
	return many
}
