package textfile

// FirstLine returns the decoded first line of a file, without its line ending.
func FirstLine(data []byte) string { return Lines(Decode(data))[0] }
