package manage

import (
	"errors"
	"fmt"
	"strings"
)

// ParseHeader reads a header that is written as NAME:VALUE, NAME: VALUE or NAME=VALUE. The first colon normally
// separates the name from the value. The = does so if there is no colon, or if the first colon belongs to a URL, as in
// source=https://example.com. Any other = before the first colon is ambiguous.
func ParseHeader(text string) (name, value string, err error) {
	name, value, ok := strings.Cut(text, ":")
	if i := strings.IndexByte(name, '='); i > 0 && (!ok || strings.HasPrefix(value, "//")) {
		return text[:i], text[i+1:], nil
	}
	if !ok || name == "" || name[0] == '=' {
		return "", "", errors.New("not NAME:VALUE or NAME=VALUE")
	}
	if strings.Contains(name, "=") {
		return "", "", fmt.Errorf("either = or : could end the name; write %.100s", strings.Replace(text, "=", ":", 1))
	}
	return name, strings.TrimPrefix(value, " "), nil
}
