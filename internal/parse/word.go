package parse

import (
	"errors"
	"strings"
)

// Word returns a keyword such as INFO in the form in which it is compared.
func Word(text string) string { return strings.ToLower(strings.TrimSpace(text)) }

// Bool reads on, true, yes, enabled or 1, and their opposites and short forms.
func Bool(text string) (bool, error) {
	switch Word(text) {
	case "on", "true", "t", "yes", "y", "enable", "enabled", "1":
		return true, nil
	case "off", "false", "f", "no", "n", "disable", "disabled", "0":
		return false, nil
	}
	return false, errors.New("not yes or no (also on, off, true, false, 1, 0)")
}
