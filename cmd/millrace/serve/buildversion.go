package serve

import (
	"runtime/debug"
	"strings"
)

// This file names the version of a program whose version the linker did not set, as with go install.

// development is the version of a build that is not a release. The Makefile and the Helm chart repeat it.
const development = "0.11.0-dev"

// BuildVersion returns the version of the running program.
func BuildVersion() string {
	if info, ok := debug.ReadBuildInfo(); ok {
		return releaseVersion(info.Main.Version)
	}
	return development
}

// releaseVersion returns the version to report for the module version that the go command recorded. Only a release tag is kept:
// "(devel)", a pseudo-version and a tag with "+dirty" do not name a release.
func releaseVersion(module string) string {
	if strings.HasPrefix(module, "v") && !strings.ContainsAny(module, "-+") {
		return module
	}
	return development
}
