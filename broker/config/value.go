package config

import (
	"errors"
	"fmt"
	"net/netip"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"

	"github.com/millrace-mq/millrace/internal/parse"
	"github.com/millrace-mq/millrace/internal/textfile"
	"github.com/millrace-mq/millrace/protocol"
)

// TopicPatterns is a set of topic names: all, none, or those that match a
// pattern. The zero value matches none.
type TopicPatterns struct {
	text     string
	all      bool
	patterns []string
}

// Match reports whether the set holds topic.
func (p TopicPatterns) Match(topic string) bool {
	if p.all {
		return true
	}
	return slices.ContainsFunc(p.patterns, func(pattern string) bool {
		ok, err := path.Match(pattern, topic)
		return ok && err == nil
	})
}

// String returns the set as configuration writes it.
func (p TopicPatterns) String() string {
	if p.text == "" {
		return "off"
	}
	return p.text
}

// ParseTopicPatterns reads on or off (also true, false, yes, no), or patterns with commas between them. A
// pattern is that of path.Match; one without a wildcard is the name of a topic.
//
// Errors: an empty pattern, one that is malformed, more than 100; a name that no
// topic can have; a word such as "all" or "never", which could be a topic name or mean on or off.
func ParseTopicPatterns(text string) (TopicPatterns, error) {
	if on, err := parse.Bool(text); err == nil {
		return TopicPatterns{text: onOff(on), all: on}, nil
	}
	const most = 100
	patterns := strings.Split(text, ",")
	if len(patterns) > most {
		return TopicPatterns{}, fmt.Errorf("%d patterns; the limit is %d", len(patterns), most)
	}
	for i, pattern := range patterns {
		pattern = strings.TrimSpace(pattern)
		patterns[i] = pattern
		if pattern == "" {
			return TopicPatterns{}, errors.New("the list has an empty pattern")
		}
		if err := checkPattern(pattern, len(patterns)); err != nil {
			return TopicPatterns{}, err
		}
	}
	return TopicPatterns{text: strings.Join(patterns, ","), patterns: patterns}, nil
}

func onOff(on bool) string {
	if on {
		return "on"
	}
	return "off"
}

// switchWords could be topic names, but are more likely meant as on or off.
var switchWords = map[string]string{
	"all": "on", "always": "on", "none": "off", "never": "off", "maybe": "on or off", "auto": "on or off", "default": "on or off",
}

// characterClass matches [a-z] in a pattern.
var characterClass = regexp.MustCompile(`\[[^]]*]`)

// checkPattern checks one pattern of a list of n. A word that looks like on or off is refused, because it is more
// likely a mistake than a topic's name.
func checkPattern(pattern string, n int) error {
	lower := strings.ToLower(pattern)
	meant := switchWords[lower]
	if on, err := parse.Bool(pattern); err == nil {
		meant = onOff(on)
	}
	if meant != "" {
		if n > 1 && (lower == "on" || lower == "off") {
			return fmt.Errorf("%s cannot be combined with patterns", lower)
		}
		return fmt.Errorf("%q is not on, off or a pattern; did you mean %s? (for a topic of that name, write [%s]%s)", pattern, meant, pattern[:1], pattern[1:])
	}
	if _, err := path.Match(pattern, "x"); err != nil {
		return fmt.Errorf("pattern %q is malformed (* any, ? one, [a-z] a range)", pattern)
	}
	if !strings.ContainsAny(pattern, `*?[\\`) && protocol.ValidClientTopic(pattern) != nil {
		return fmt.Errorf("%q is not on, off, a pattern or a topic name (A-Z a-z 0-9 . _ -, not reserved)", pattern)
	}
	if strings.ContainsAny(pattern, textfile.Quotes) || strings.ContainsAny(characterClass.ReplaceAllString(pattern, ""), " \t;") {
		return fmt.Errorf("pattern %q has a quote, space or semicolon, which no topic name has; write a list as logs.*,events", pattern)
	}
	return nil
}

// assign parses text according to the type of the key's field, checks it and stores it in c.
func (k *Key) assign(c *Config, text string) error {
	if text == "" {
		return errors.New("has no value; omit it to use the default " + k.Default)
	}
	var err error
	switch field := k.field(c).(type) {
	case *string:
		*field, err = k.parseString(text)
	case *int:
		var n int64
		if n, err = parse.Count(text); err == nil {
			err = k.inRange(n, func(n int64) string { return strconv.FormatInt(n, 10) }, " "+k.Unit)
		}
		*field = int(n)
	case *int64:
		if *field, err = parse.Size(text); err == nil {
			err = k.inRange(*field, FormatSize, "")
		}
	case *time.Duration:
		if *field, err = parse.Duration(text); err == nil {
			err = k.inRange(int64(*field), formatNanoseconds, "")
		}
	case *protocol.Level:
		*field, err = parseLevel(text)
	case *TopicPatterns:
		*field, err = ParseTopicPatterns(text)
	default:
		panic("config: key " + k.Name + " has a field of unknown type")
	}
	return err
}

// inRange checks n against the key's Min and Max. 0 is also allowed if the key gives it a meaning. show and unit format
// the numbers in the error.
func (k *Key) inRange(n int64, show func(int64) string, unit string) error {
	if n == 0 && k.Zero != "" {
		return nil
	}
	if n < k.Min || n > k.Max {
		zero := ""
		if k.Zero != "" {
			zero = ", or 0 (" + k.Zero + ")"
		}
		return fmt.Errorf("%s is out of range: %s to %s%s%s", show(n), show(k.Min), show(k.Max), unit, zero)
	}
	return nil
}

// parseString checks the value of a key with a string field, and returns it with keywords in their canonical spelling.
// A key for an address may also take a keyword such as off. In free text, only listen.proxies accepts the other
// spellings of off, such as false.
func (k *Key) parseString(text string) (string, error) {
	switch k.Kind {
	case KindChoice:
		word := k.keyword(text)
		return word, oneOf(word, k.Choices)
	case KindAddress:
		// The text 0 is not taken for off, because it could be meant as a port.
		if word := k.keyword(text); slices.Contains(k.Choices, word) && text != "0" {
			return word, nil
		}
		return text, checkAddress(text)
	}
	if on, err := parse.Bool(text); err == nil && !on && k.Name == "listen.proxies" {
		return "off", nil
	}
	if i := strings.IndexFunc(text, unicode.IsControl); i >= 0 {
		return "", fmt.Errorf("has a control character at byte %d", i)
	}
	return text, nil
}

// keyword returns the choice that text spells in another way: INFO is info, true is on.
func (k *Key) keyword(text string) string {
	word := parse.Word(text)
	if on, err := parse.Bool(word); err == nil && slices.Contains(k.Choices, onOff(on)) {
		return onOff(on)
	}
	if word == "warning" && slices.Contains(k.Choices, "warn") {
		return "warn"
	}
	return word
}

// oneOf returns an error unless text is one of the choices. The error lists them, and suggests the nearest one.
func oneOf(text string, choices []string) error {
	if slices.Contains(choices, text) {
		return nil
	}
	if near := parse.Nearest(text, choices); near != "" {
		return fmt.Errorf("not one of %s; did you mean %s?", strings.Join(choices, ", "), near)
	}
	return fmt.Errorf("not one of %s", strings.Join(choices, ", "))
}

// levels are the valid minimum durability levels of a topic.
var levels = [...]protocol.Level{protocol.LevelNone, protocol.LevelWritten, protocol.LevelDurable, protocol.LevelQuorum}

func levelNames() []string {
	var names []string
	for _, l := range levels {
		names = append(names, l.String())
	}
	return names
}

// parseLevel parses a topic's minimum durability. The level that stands for "whatever the topic has" is only for
// producers, and is refused here.
func parseLevel(text string) (protocol.Level, error) {
	if l, ok := protocol.ParseLevel(text); ok && l != protocol.LevelTopic {
		return l, nil
	}
	return 0, oneOf(text, levelNames())
}

// checkAddress accepts host:port, :port and [v6]:port, with a numeric port.
func checkAddress(text string) error {
	host, port, hasPort := strings.CutLast(text, ":")
	if !hasPort {
		if _, err := strconv.ParseUint(text, 10, 16); err == nil {
			return fmt.Errorf("not an address (no host; try %q for local connections only)", "127.0.0.1:"+text)
		}
		return fmt.Errorf("not an address (no port; try %q)", text+":7654")
	}
	n, err := strconv.ParseUint(port, 10, 64)
	if err != nil {
		return fmt.Errorf("not an address (port %q is not a number)", port)
	}
	if n > 65535 {
		return fmt.Errorf("port %d is out of range: 0 to 65535", n)
	}
	if inner, ok := strings.CutPrefix(host, "["); ok {
		inner, closed := strings.CutSuffix(inner, "]")
		if addr, err := netip.ParseAddr(inner); err != nil || !closed || !addr.Is6() {
			return fmt.Errorf("not an address (%q is not an IPv6 address in brackets)", host)
		}
		return nil
	}
	if strings.Contains(host, ":") {
		return fmt.Errorf("not an address (write IPv6 in brackets: %q)", "["+host+"]:"+port)
	}
	bad := func(r rune) bool {
		return r > unicode.MaxASCII || !unicode.IsLetter(r) && !unicode.IsDigit(r) && !strings.ContainsRune(".-_%", r)
	}
	if i := strings.IndexFunc(host, bad); i >= 0 {
		return fmt.Errorf("not an address (host %q has an invalid character)", host)
	}
	return nil
}

// format formats the value that a field pointer points to, in the syntax that assign parses.
func format(field any) string {
	switch f := field.(type) {
	case *string:
		return *f
	case *int:
		return strconv.Itoa(*f)
	case *int64:
		return FormatSize(*f)
	case *time.Duration:
		return parse.FormatDuration(*f)
	case *protocol.Level:
		return f.String()
	case *TopicPatterns:
		return f.String()
	}
	panic("config: a field has an unknown type")
}
