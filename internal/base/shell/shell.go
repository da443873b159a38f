// Package shell writes the arguments of commands that users are told to run.
package shell

import "strings"

// Word quotes a text if a POSIX shell would change it.
func Word(text string) string {
	if !strings.ContainsAny(text, " \t\"'$`\\*?[]{}()<>|&;#~!") {
		return text
	}
	return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'"
}
