package match

import (
	"errors"
	"fmt"
	"slices"
	"strings"
)

// The patterns of other systems, such as order.#, are valid values here, and match only that text. A queue with one would
// skip every message that its user wants, so a new filter must escape them. Parse does not require that, because stored
// filters have no such escapes.

const (
	quotes = "'\"`"
	// separators divide the subjects and topics of other brokers into parts.
	separators = "./:"
	// operators occur in the patterns of other systems, and seldom in a type of event.
	operators = "|()[]{}^?>"
	// foreignSigns has every character that can make a value look foreign, except the dot.
	foreignSigns = quotes + operators + "#+%$"
	// maxSuggested is the length up to which an error repeats the whole filter.
	maxSuggested = 200
)

// RefuseForeign returns an error if a valid filter seems to use the syntax of another system. The error has the right
// spelling if there is one.
func RefuseForeign(text string) error {
	if _, err := Parse(text); err != nil {
		return nil
	}
	sides := split(text, '=')
	header := sides[0]
	var foreign, respelled []string
	if isQuoted(masked(header)) {
		header = strings.Trim(header, quotes)
		foreign = append(foreign, sides[0])
	}
	for _, value := range split(sides[1], ',') {
		if isForeign(value) {
			foreign = append(foreign, value)
			respelled = append(respelled, respell(value)...)
		} else {
			respelled = append(respelled, value)
		}
	}
	if len(foreign) == 0 {
		return nil
	}
	problem := fmt.Sprintf("%.80s looks like another system's pattern or a quoted text", foreign[0])
	if len(foreign) > 1 {
		problem += fmt.Sprintf(" (and %d more)", len(foreign)-1)
	}
	advice := "a filter has only exact values and prefixes, without quotes, as in type=order.refunded,payment.*"
	suggested := header + "=" + strings.Join(respelled, ",")
	if _, err := Parse(suggested); err == nil && len(suggested) <= maxSuggested && !slices.ContainsFunc(respelled, isForeign) {
		advice = "you probably mean " + suggested
	}
	literal := fmt.Sprintf("to match that very text, write %.160s", escapeForeign(foreign[0]))
	return errors.New(problem + "; " + advice + "; " + literal)
}

// Escaped returns a stored filter as a new queue accepts it.
func Escaped(text string) string {
	if RefuseForeign(text) == nil {
		return text
	}
	sides := split(text, '=')
	values := split(sides[1], ',')
	for i := range values {
		values[i] = escapeForeign(values[i])
	}
	return escapeForeign(sides[0]) + "=" + strings.Join(values, ",")
}

// Stored returns a valid filter without the escapes that only RefuseForeign needs. It matches the same messages, and
// release 0.9.0 can read it.
func Stored(text string) string {
	var b strings.Builder
	for i := 0; i < len(text); i++ {
		if text[i] == '\\' {
			if !isOptionalEscape(text[i:]) {
				b.WriteByte('\\')
			}
			i++
		}
		b.WriteByte(text[i])
	}
	return b.String()
}

// isOptionalEscape reports whether text begins with the escape of a foreign sign. A dot is escaped only before *, so that
// the regular expression order\..* stays an error.
func isOptionalEscape(text string) bool {
	return len(text) > 1 && strings.IndexByte(foreignSigns, text[1]) >= 0 || strings.HasPrefix(text, `\.*`)
}

// escapeForeign escapes what makes a name or a value, as it was written, look foreign.
func escapeForeign(word string) string {
	if !isForeign(word) {
		return word
	}
	var b strings.Builder
	for i := 0; i < len(word); i++ {
		switch c := word[i]; {
		case c == '\\':
			b.WriteByte(c)
			i++
		case strings.IndexByte(foreignSigns, c) >= 0, word[i:] == ".*":
			b.WriteByte('\\')
		}
		b.WriteByte(word[i])
	}
	return b.String()
}

// masked replaces each escaped character of a name or a value with a letter.
func masked(word string) string {
	var b strings.Builder
	for i := 0; i < len(word); i++ {
		if word[i] == '\\' {
			b.WriteByte('x')
			i++
			continue
		}
		b.WriteByte(word[i])
	}
	return b.String()
}

func isQuoted(word string) bool { return strings.Trim(word, quotes) != word }

// isForeign reports whether a value, as it was written, looks like a pattern of NATS, AMQP, MQTT, SQL or a shell, like a
// regular expression, or is quoted.
func isForeign(value string) bool {
	value = masked(value)
	isSQL := strings.HasPrefix(value, "%") || strings.HasSuffix(value, "%")
	isRegexp := value == ".*" || strings.HasSuffix(value, "..*") || strings.HasSuffix(value, "$")
	parts := strings.FieldsFunc(value, func(r rune) bool { return strings.ContainsRune(separators, r) })
	hasWildcardPart := slices.ContainsFunc(parts, func(part string) bool { return part == "#" || part == "+" || part == "%" })
	return isQuoted(value) || isSQL || isRegexp || hasWildcardPart || strings.ContainsAny(value, operators)
}

// respell guesses which values of a filter the user meant by a value in another system's syntax, for the suggestion in
// an error. It removes quotes and the anchors ^ and $, expands alternatives such as a.(b|c) to a.b and a.c, and turns
// a final wildcard into *. What it cannot translate is left as it is.
func respell(value string) []string {
	value = strings.Trim(value, quotes)
	value = strings.TrimSuffix(strings.TrimPrefix(value, "^"), "$")

	var before, after string
	if head, rest, opens := strings.Cut(value, "("); opens {
		if group, tail, closes := strings.Cut(rest, ")"); closes {
			before, value, after = head, group, tail
		}
	}
	var values []string
	for alternative := range strings.SplitSeq(value, "|") {
		alternative = strings.Trim(alternative, quotes+" ")
		values = append(values, respellWildcard(before+alternative+after))
	}
	return values
}

// respellWildcard replaces another system's wildcard at the end of a value with the filter's *. It knows .* and .+ from
// regular expressions, > from NATS, # and + from AMQP and MQTT, and % from SQL. The value order.* stays as it is, since
// it is already a valid prefix.
func respellWildcard(value string) string {
	for _, anything := range []string{".*", ".+"} { // in a regular expression
		if stem, found := strings.CutSuffix(value, anything); found && (stem == "" || strings.HasSuffix(stem, ".")) {
			return stem + "*"
		}
	}
	if stem := strings.TrimRight(value, ">#%+"); stem != value {
		return stem + "*"
	}
	return value
}
