package session

import (
	"bytes"
	"encoding/hex"
	"errors"
	"fmt"
	"strconv"
	"strings"
)

// errNotHex reports text that is not hexadecimal.
var errNotHex = errors.New("neither hexadecimal digits nor a dump of xxd, hexdump -C or nc decode")

// Hex parses bytes from text: digit pairs with or without spaces, or a dump from xxd, hexdump -C, od or this
// program, whose position and text columns are ignored. Comments begin with #.
//
// Errors: any other text, with its line.
func Hex(text []byte) (b []byte, err error) {
	n := 0
	for line := range bytes.Lines(text) {
		n++
		// The last line of hexdump has only a position, which equals the number of bytes so far.
		if at, err := strconv.ParseUint(string(bytes.TrimSpace(line)), 16, 64); err == nil && len(bytes.TrimSpace(line)) >= 6 && n > 1 && at == uint64(len(b)) {
			continue
		}
		part, repeat, err := hexLine(string(line))
		if err == nil && repeat {
			err = errors.New("* stands for omitted lines: dump with -v")
		}
		if err != nil {
			return nil, fmt.Errorf("line %d: %w", n, err)
		}
		b = append(b, part...)
	}
	return b, nil
}

// hexLine parses one line of hexadecimal text: a line of a dump, which begins with a position, or plain digits. repeat
// reports a line with only *, by which hexdump stands for repeated lines that it left out.
func hexLine(line string) (b []byte, repeat bool, err error) {
	line, _, _ = strings.Cut(line, "#")
	line = strings.TrimSpace(line)
	if line == "" {
		return nil, false, nil
	}
	if line == "*" {
		return nil, true, nil
	}
	// The position ends with ": " in the output of xxd, and with two spaces in that of hexdump -C and nc decode.
	position, rest, ok := strings.Cut(line, ": ")
	if !ok {
		position, rest, ok = strings.Cut(line, "  ")
	}
	if ok && len(position) >= 6 && isHex(position) {
		return dumped(rest), false, nil
	}
	b, err = hex.DecodeString(strings.Join(strings.Fields(strings.TrimPrefix(line, "0x")), ""))
	if err != nil {
		return nil, false, errNotHex
	}
	return b, false, nil
}

// dumped reads the bytes in a line of a hex dump, after its position column. It stops at the column of text, which
// follows a wider gap or the 16th byte.
func dumped(rest string) (b []byte) {
	rest = strings.TrimLeft(rest, " ")
	for gaps := 0; rest != ""; {
		word := rest
		if i := strings.IndexByte(rest, ' '); i >= 0 {
			word = rest[:i]
		}
		part, err := hex.DecodeString(word)
		if err != nil || len(b)+len(part) > 16 {
			break
		}
		b = append(b, part...)
		rest = rest[len(word):]
		spaces := len(rest) - len(strings.TrimLeft(rest, " "))
		rest = rest[spaces:]
		if spaces > 1 {
			// A wide gap ends the bytes, except for the single gap of two spaces that hexdump puts after 8 bytes.
			if gaps++; gaps > 1 || spaces > 2 || len(b) != 8 {
				break
			}
		}
	}
	return b
}

func isHex(s string) bool {
	return strings.IndexFunc(s, func(r rune) bool { return !strings.ContainsRune("0123456789abcdefABCDEF", r) }) < 0
}

// LooksLikeHex reports whether these first bytes of a file are hexadecimal text.
func LooksLikeHex(head []byte) bool {
	for _, c := range head {
		if c != '\n' && c != '\r' && c != '\t' && (c < 0x20 || c > 0x7E) {
			return false
		}
	}
	lines := strings.Split(string(head), "\n")
	if len(lines) > 1 {
		lines = lines[:len(lines)-1] // the last one may be cut
	}
	found := false
	for _, line := range lines {
		b, _, err := hexLine(line)
		if err != nil {
			return false
		}
		found = found || len(b) > 0
	}
	return found
}
