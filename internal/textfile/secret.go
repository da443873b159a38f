package textfile

import "bytes"

// FirstLine returns the decoded first line of a file, without its line ending.
func FirstLine(data []byte) string { return Lines(Decode(data))[0] }

// Passwords returns what a password file can mean, in the order in which to try them; the last is its FirstLine.
// Version 0.1.0 made a UTF-8 BOM part of the password that it stored, so such a file has two meanings.
func Passwords(data []byte) []string {
	line := FirstLine(data)
	if line != "" && bytes.HasPrefix(data, []byte(bomUTF8)) {
		return []string{bomUTF8 + line, line}
	}
	return []string{line}
}
