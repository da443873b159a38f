package parse

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
)

// variable matches ${NAME} and $NAME at the start of a path, and ${NAME}, $UPPER_CASE and their escapes elsewhere.
var variable = regexp.MustCompile(`\$?\$(\{[^}]*\}?|[A-Z_][A-Z0-9_]*\b)|^\$\w+`)

// Path expands a leading ~ and variables in a path. Variables are ${NAME} and $NAME; after the start of the path a
// name without braces must be in upper case. $$NAME is the literal $NAME. An unset or empty variable is an error.
func Path(text string, getenv func(name string) string) (string, error) {
	home := ""
	if rest, ok := strings.CutPrefix(text, "~"); ok {
		if rest != "" && rest[0] != '/' {
			return "", errors.New("~name is not expanded; write the full path, or ./~name for a directory of that name")
		}
		if home, text = getenv("HOME"), rest; home == "" {
			return "", errors.New("~ cannot be expanded because HOME is not set; write the full path")
		}
	}
	var err error
	text = variable.ReplaceAllStringFunc(text, func(match string) string {
		name := match[1:]
		// $$ stands for a literal $.
		if name[0] == '$' {
			return name
		}
		if name[0] == '{' && name[len(name)-1] == '}' {
			name = name[1 : len(name)-1]
		}
		value := getenv(name)
		if value == "" && err == nil {
			err = fmt.Errorf("%s cannot be expanded because the variable is not set; write the full path, or $$ for a literal $", match)
		}
		return value
	})
	if err != nil {
		return "", err
	}
	return home + text, nil
}
