package compat

import "github.com/millrace-mq/millrace/internal/releases"

// Release is a published version. Its stored data is in testdata/VERSION.
type Release releases.Release

// Since reports whether r is the release with that version, or a later one.
func (r Release) Since(version string) bool {
	first, released := releases.Find(version)
	return released && r.Level >= first.Level
}

// Releases lists the releases, oldest first.
var Releases = func() (list []Release) {
	for _, r := range releases.All() {
		list = append(list, Release(r))
	}
	return list
}()
