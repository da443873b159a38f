// Package wiretest has helpers for tests of the wire format: golden files, the vectors in testdata/wire, a source
// reader, and builders of frames and of Kafka's record batches.
package wiretest

import (
	"encoding/hex"
	"flag"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// Update makes the tests write the files that they otherwise compare: the vectors in
// testdata/wire, the dumps in testdata and docs/reference/protocol.md.
var Update = flag.Bool("update", false, "write golden files instead of comparing them")

// At is the time of all vectors: 2026-11-30T10:00:00Z in ns since 1970.
const At = 1_796_032_800_000_000_000

// Dir is the directory of the vectors, as seen from a package up to four levels deep.
func Dir(t testing.TB) string {
	t.Helper()
	for _, dir := range []string{"../testdata/wire", "../../testdata/wire", "../../../testdata/wire", "../../../../testdata/wire"} {
		if _, err := os.Stat(dir); err == nil {
			return dir
		}
	}
	t.Fatal("testdata/wire is not one to four directories above the test")
	return ""
}

// Golden compares text with a file, or writes it.
func Golden(t testing.TB, path, text string) {
	t.Helper()
	if *Update {
		err := os.MkdirAll(filepath.Dir(path), 0o755)
		if err == nil {
			err = os.WriteFile(path, []byte(text), 0o644)
		}
		if err != nil {
			t.Fatal(err)
		}
		return
	}
	want, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if string(want) == text {
		return
	}
	line, had, has := 1, strings.Split(string(want), "\n"), strings.Split(text, "\n")
	for line <= min(len(had), len(has)) && had[line-1] == has[line-1] {
		line++
	}
	shown := func(lines []string) string {
		return strings.Join(lines[min(line-1, len(lines)):min(line+9, len(lines))], "\n")
	}
	t.Fatalf("%s is not what the code writes, from line %d on; if the change is meant: go test ./protocol/... -update\nfile:\n%s\ncode:\n%s", path, line, shown(had), shown(has))
}

// Bytes parses the bytes of each vector from a file's text, as a client in another language would.
func Bytes(t testing.TB, text string) map[string][]byte {
	t.Helper()
	found := map[string][]byte{}
	name := ""
	for line := range strings.Lines(text) {
		word, rest, _ := strings.Cut(strings.TrimSpace(line), " ")
		switch word {
		case "==":
			name = rest
			if found[name] != nil {
				t.Fatalf("two vectors are called %s", name)
			}
			found[name] = []byte{}
		case "hex":
			digits, _, _ := strings.Cut(rest, "#")
			b, err := hex.DecodeString(strings.Join(strings.Fields(digits), ""))
			if err != nil {
				t.Fatalf("%q: %v", line, err)
			}
			found[name] = append(found[name], b...)
		}
	}
	return found
}

// Vectors reads the bytes of all vectors, by name.
func Vectors(t testing.TB) map[string][]byte {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(Dir(t), "*.txt"))
	if err != nil || len(files) == 0 {
		t.Fatalf("%d files with vectors: %v", len(files), err)
	}
	all := map[string][]byte{}
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for name, b := range Bytes(t, string(text)) {
			if all[name] != nil {
				t.Fatalf("%s: two vectors are called %s", file, name)
			}
			all[name] = b
		}
	}
	return all
}

// Vector reads the bytes of one vector.
func Vector(t testing.TB, name string) []byte {
	t.Helper()
	b := Vectors(t)[name]
	if b == nil {
		t.Fatalf("no vector is called %s", name)
	}
	return b
}
