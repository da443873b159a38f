package textfile

// FirstLine returns the decoded first line of a file, without its line ending.
func FirstLine(data []byte) string {
	line, _ := CutLine(Decode(data))
	return string(line)
}
