package httpapi

import (
	"regexp"
	"regexp/syntax"
	"strings"
)

const (
	maxPatternBytes = 8 << 20 // of memory for compiling and matching one regular expression

	// Upper bounds of what package regexp allocates.
	instructionBytes = 512      // for an instruction, with its simplified node and its thread in the matcher
	classBytes       = 32 << 10 // for parsing a Unicode class such as \pL
)

// compile compiles a parameter's regular expression, whose memory can be 100,000 times its length. That memory is
// estimated first, and counts against the in-flight budget.
func (x *exchange) compile(parameter, pattern string) (*regexp.Regexp, error) {
	size := (strings.Count(pattern, `\p`) + strings.Count(pattern, `\P`)) * classBytes
	if size <= maxPatternBytes {
		tree, err := syntax.Parse(pattern, syntax.Perl)
		if err != nil {
			return nil, badRequest("%q: %.500v", parameter, err)
		}
		size += compiledSize(tree, instructionBytes+16*tree.MaxCap()) // each thread has room for every group
	}
	if size > maxPatternBytes {
		return nil, badRequest("%q: the regular expression needs more than %d MiB; use fewer repetitions, groups or Unicode classes", parameter, maxPatternBytes>>20)
	}
	if err := x.quota.Reserve(size); err != nil {
		return nil, err
	}
	return regexp.Compile(pattern)
}

// compiledSize estimates the memory of a parsed expression. It stops counting beyond maxPatternBytes.
func compiledSize(re *syntax.Regexp, instruction int) int {
	size := instruction
	switch re.Op {
	case syntax.OpLiteral:
		size *= len(re.Rune)
	case syntax.OpCharClass:
		size += 16 * len(re.Rune) // the one-pass matcher copies the ranges
	case syntax.OpCapture:
		size *= 2
	case syntax.OpAlternate:
		size *= len(re.Sub)
	}
	for _, sub := range re.Sub {
		size = min(size+compiledSize(sub, instruction), maxPatternBytes+1)
	}
	if re.Op == syntax.OpRepeat {
		return int(min(int64(size)*int64(max(re.Min+1, re.Max)), maxPatternBytes+1))
	}
	return min(size, maxPatternBytes+1)
}
