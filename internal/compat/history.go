package compat

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strings"
)

// History holds one kind of listing for every release, in the order of Releases.
//
// Its file has each fact once, after the release that introduced it. A fact that later releases lack, for example
// because they widened it, also names the last release that had it:
//
//	0.1.0 command produce
//	0.2.0..0.3.0 bytes topic
type History []Listing

const versionRange = ".."

func newHistory() History {
	h := make(History, len(Releases))
	for i := range h {
		h[i] = Listing{}
	}
	return h
}

// indexOf returns the position of a version in Releases, or -1.
func indexOf(version string) int {
	return slices.IndexFunc(Releases, func(r Release) bool { return r.Version == version })
}

// Of returns the listing of a release.
func (h History) Of(r Release) Listing { return h[indexOf(r.Version)] }

// ParseHistory reads what String wrote.
func ParseHistory(text string) (History, error) {
	h := newHistory()
	for line := range strings.Lines(text) {
		versions, fact, _ := strings.Cut(strings.TrimSuffix(line, "\n"), " ")
		from, to, ended := strings.Cut(versions, versionRange)
		first, last := indexOf(from), len(h)-1
		if ended {
			last = indexOf(to)
		}
		if first < 0 || last < first || fact == "" {
			return nil, fmt.Errorf("%q is not a release or a range of releases, followed by a fact", line)
		}
		for _, l := range h[first : last+1] {
			l[fact] = true
		}
	}
	return h, nil
}

// String returns the facts in order. One that disappeared and came back has a line for each period.
func (h History) String() string {
	all := Listing{}
	for _, l := range h {
		maps.Copy(all, l)
	}
	var text strings.Builder
	for _, fact := range slices.Sorted(maps.Keys(all)) {
		for first := range h {
			introduced := h[first][fact] && (first == 0 || !h[first-1][fact])
			if !introduced {
				continue
			}
			text.WriteString(Releases[first].Version)
			if n := slices.IndexFunc(h[first:], func(l Listing) bool { return !l[fact] }); n >= 0 {
				text.WriteString(versionRange + Releases[first+n-1].Version)
			}
			text.WriteString(" " + fact + "\n")
		}
	}
	return text.String()
}

// ReadHistory reads a file of listings.
func ReadHistory(file string) (History, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	h, err := ParseHistory(string(text))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", file, err)
	}
	return h, nil
}

// WriteListing replaces the listing of one release in a file, which it creates if necessary.
func WriteListing(file string, r Release, l Listing) error {
	h, err := ReadHistory(file)
	if errors.Is(err, fs.ErrNotExist) {
		h = newHistory()
	} else if err != nil {
		return err
	}
	h[indexOf(r.Version)] = l
	return os.WriteFile(file, []byte(h.String()), 0o644)
}
