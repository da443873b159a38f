// Package releases lists the published versions. Each line of releases.txt has a version, its commit and its metadata
// level, oldest first. It is a plain file so that scripts can read it too.
package releases

import (
	_ "embed"
	"fmt"
	"slices"
	"strings"
)

// Level is a metadata level. Package meta says which features each one has.
type Level uint32

// BaseLevel is the level of release 0.10.0, the oldest that can share a cluster or a data directory with this build. Its
// features are used without a check, so a directory is raised to it before anything else is written.
const BaseLevel Level = 9

// Release is a published version.
type Release struct {
	Version string
	Commit  string
	Level   Level
}

//go:embed releases.txt
var table string

var all = parse(table)

func parse(text string) (list []Release) {
	for line := range strings.Lines(text) {
		var r Release
		if _, err := fmt.Sscan(line, &r.Version, &r.Commit, &r.Level); err != nil {
			panic(fmt.Sprintf("releases.txt: %q: %v", line, err))
		}
		list = append(list, r)
	}
	return list
}

// All returns the releases, oldest first.
func All() []Release { return slices.Clone(all) }

// Latest returns the newest release.
func Latest() Release { return all[len(all)-1] }

// Find returns the release with a version.
func Find(version string) (Release, bool) {
	for _, r := range all {
		if r.Version == version {
			return r, true
		}
	}
	return Release{}, false
}

// At returns the oldest release that has a level, or the latest release if none has it.
func At(level Level) Release {
	for _, r := range all {
		if r.Level >= level {
			return r
		}
	}
	return Latest()
}

// Holdable returns the versions that the setting upgrade.hold can name, oldest first.
func Holdable() (versions []string) {
	for _, r := range all {
		if r.Level >= BaseLevel {
			versions = append(versions, r.Version)
		}
	}
	return versions
}
