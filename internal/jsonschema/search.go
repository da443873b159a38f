package jsonschema

import (
	"regexp/syntax"
	"unicode/utf8"
)

// threads holds the buffers of one search.
type threads struct {
	current, next []uint32 // states of the program
	visited       []uint64 // for each state, the last round that reached it
	round         uint64
}

func (v *validator) matches(p *pattern, text []byte) bool { return v.search(p, text, 0, 0) }

// search reports whether p matches in text. A lookahead, which has depth > 0,
// must match at start. All states advance together, one character in each
// round, so nothing is tried twice.
func (v *validator) search(p *pattern, text []byte, start, depth int) bool {
	if depth == len(v.threads) {
		v.threads = append(v.threads, new(threads))
	}
	t, states := v.threads[depth], p.program.Inst
	if len(t.visited) < len(states) {
		t.visited = make([]uint64, len(states))
	}
	// current has the states at this position, and next those after its character. visited marks a state with the number
	// of the round, so that it runs only once at each position.
	current, next, matched := t.current[:0], t.next[:0], false
	for pos := start; !matched && v.spend(1); {
		// A pattern that is not anchored may begin to match at every position.
		if pos == start || depth == 0 && !p.anchored {
			current = append(current, uint32(p.program.Start))
		}
		r, size := runeAt(text, pos)
		t.round++
		for i := 0; i < len(current) && !matched; i++ {
			if t.visited[current[i]] == t.round {
				continue
			}
			t.visited[current[i]] = t.round
			switch state := &states[current[i]]; state.Op {
			case syntax.InstMatch:
				matched = true
			case syntax.InstFail:
			case syntax.InstAlt, syntax.InstAltMatch:
				current = append(current, state.Out, state.Arg)
			case syntax.InstNop:
				current = append(current, state.Out)
			case syntax.InstEmptyWidth:
				before := rune(-1)
				if pos > 0 {
					before = rune(text[pos-1]) // enough to tell whether it is an ASCII word character
				}
				if state.MatchEmptyWidth(before, r) {
					current = append(current, state.Out)
				}
			case syntax.InstCapture:
				// The only capture groups stand for lookaheads. An even Arg opens the group and runs its lookahead, and
				// an odd one closes it.
				l := p.lookaheads[state.Arg/2-1]
				if state.Arg%2 == 1 || v.search(l.pattern, text, pos, depth+1) != l.negated {
					current = append(current, state.Out)
				}
			default:
				if size > 0 && state.MatchRune(r) {
					next = append(next, state.Out)
				}
			}
		}
		v.spend(len(current))
		// Stop at the end of the text, or when no state is left and no new match may begin.
		if size == 0 || len(next) == 0 && (depth > 0 || p.anchored) {
			break
		}
		current, next, pos = next, current[:0], pos+size
	}
	t.current, t.next = current, next
	return matched
}

// runeAt returns -1 and the size 0 at the end of text.
func runeAt(text []byte, pos int) (rune, int) {
	if pos == len(text) {
		return -1, 0
	}
	return utf8.DecodeRune(text[pos:])
}
