package display

import (
	"regexp"
	"slices"
	"strings"
)

const (
	pythonHeading = "Traceback (most recent call last):"
	javaCause     = "Caused by: "
	clipGap       = "\n  …\n" // indented like a frame, so that it is not taken for a message
)

var (
	groupMargin = regexp.MustCompile(`^ +(\| |\+ (Exception Group )?)`) // of the lines of a Python ExceptionGroup
	javaThread  = regexp.MustCompile(`Exception in thread "[^"]*" `)
	goroutine   = regexp.MustCompile(`^goroutine \d+ .*\]:$`)
)

// ErrorLine returns the line of an error's text that says what went wrong: the exception at the end of a Python
// traceback, the message of a Go panic, of a Java exception with its root cause, or of an uncaught error in Node.js.
// Of any other text, it returns the first line.
func ErrorLine(text string) string {
	text = strings.TrimSpace(text)
	if !strings.Contains(text, "\n") {
		return text
	}
	lines := splitLines(text)
	if exception, _ := pythonException(lines); exception != "" {
		return exception
	}
	line := javaThread.ReplaceAllString(strings.TrimSpace(lines[messageIndex(lines)]), "")
	for _, later := range slices.Backward(lines[1:]) {
		if cause, ok := strings.CutPrefix(later, javaCause); ok && !strings.Contains(line, cause) {
			return line + "; caused by " + cause
		} else if ok {
			break
		}
	}
	return line
}

// WithoutStack returns ErrorLine and the further lines of the same message. A text without a stack of a known form
// stays whole, because any of its lines may name the cause.
func WithoutStack(text string) string {
	lines := splitLines(strings.TrimSpace(text))
	exception, further := pythonException(lines)
	if exception == "" {
		further = lines[messageIndex(lines)+1:]
		stack := slices.IndexFunc(further, beginsStack)
		if stack < 0 {
			return text
		}
		further = further[:stack]
	}
	return strings.TrimSpace(ErrorLine(text) + "\n" + strings.Join(further, "\n"))
}

func splitLines(text string) []string {
	return strings.Split(strings.ReplaceAll(text, "\r\n", "\n"), "\n")
}

// pythonException returns the first line after the last stack of a traceback, or "" if there is none, and the lines
// after it. Text before the heading on the first line, such as "rejected: ", stays in front of it.
func pythonException(lines []string) (exception string, further []string) {
	inStack := false
	for i, line := range lines {
		line = groupMargin.ReplaceAllString(line, "")
		switch {
		case strings.HasSuffix(line, pythonHeading) || strings.HasPrefix(line, `  File "`):
			inStack = true
		case inStack && line != "" && !isIndented(line):
			exception, further, inStack = strings.TrimSpace(line), lines[i+1:], false
		}
	}
	if label, ok := strings.CutSuffix(lines[0], pythonHeading); ok && exception != "" {
		label, _, _ = strings.Cut(label, "+ Exception Group ")
		return strings.TrimSpace(strings.TrimSpace(label) + " " + exception), further
	}
	return exception, further
}

// messageIndex finds the message of a crash, which a program's other output may precede. It is 0 if there is none.
func messageIndex(lines []string) int {
	afterCaret := false // Node.js first quotes the source line, and points at the error in it
	for i, line := range lines {
		isGoCrash := strings.HasPrefix(line, "panic: ") || strings.HasPrefix(line, "fatal error: ")
		isNodeError := afterCaret && line != "" && slices.ContainsFunc(lines[i+1:], isFrame)
		if isGoCrash || isNodeError || javaThread.MatchString(line) {
			return i
		}
		if isFrame(line) {
			break
		}
		if line != "" {
			afterCaret = strings.Contains(line, "^") && strings.Trim(line, " \t^") == ""
		}
	}
	return 0
}

func isIndented(line string) bool { return line[0] == ' ' || line[0] == '\t' }

// isFrame reports whether a line belongs to a stack of Java or Node.js.
func isFrame(line string) bool {
	return strings.HasPrefix(line, "    at ") || strings.HasPrefix(line, "\tat ")
}

// beginsStack reports whether a line can be the first of a stack of Go, Java or Node.js.
func beginsStack(line string) bool { return isFrame(line) || goroutine.MatchString(line) }

// ClipError is Clip for an error's text. Where that would change its ErrorLine, it cuts the stack instead.
func ClipError(text string, limit int) string {
	start := Clip(text, limit)
	if len(text) <= limit || !strings.Contains(text, "\n") {
		return start
	}
	line := ErrorLine(text)
	if ErrorLine(start) == line {
		return start
	}
	// The line goes last, as in a traceback, or else first.
	if room := limit - len(line) - len(clipGap); room > 0 {
		first, _, _ := strings.Cut(text, "\n")
		label := strings.TrimSuffix(first, pythonHeading)
		stack := Clip(text, room) + clipGap
		for _, short := range []string{stack + strings.TrimPrefix(line, label), line + clipGap + Clip(text, room)} {
			if ErrorLine(short) == line {
				return short
			}
		}
	}
	return Clip(line, limit)
}
