package display

import "strings"

// This file writes the arguments of commands that users are told to run.

// ShellWord quotes a text if a POSIX shell would change it.
func ShellWord(text string) string {
	if !strings.ContainsAny(text, " \t\"'$`\\*?[]{}()<>|&;#~!") {
		return text
	}
	return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'"
}
