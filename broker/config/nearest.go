package config

import "github.com/millrace-mq/millrace/internal/parse"

// Nearest returns the name that word was most likely meant to be, or "". That is the name with the fewest inserted,
// removed or replaced bytes, at most two and fewer than half of the word. A word without a dot is also compared with
// the last part of dotted names. Ties go to the name with the longest common prefix and suffix, and then to the
// first.
func Nearest(word string, names []string) string { return parse.Nearest(word, names) }
