package serve

import (
	"fmt"
	"runtime"
	"runtime/debug"

	"github.com/millrace-mq/millrace/protocol"
)

// Build describes the running program.
type Build struct {
	Version  string `json:"version"`
	Revision string `json:"revision,omitempty"`
	Time     string `json:"time,omitempty"` // of the revision
	Modified bool   `json:"modified"`       // built from a changed checkout
	Go       string `json:"go"`
	Platform string `json:"platform"`
	Protocol int    `json:"protocol"`
}

// ReadBuild returns the facts of the running program. version and revision are from the linker, and may be empty.
func ReadBuild(version, revision string) Build {
	facts := Build{Version: version, Revision: revision, Go: runtime.Version(),
		Platform: runtime.GOOS + "/" + runtime.GOARCH, Protocol: protocol.Version}
	info, ok := debug.ReadBuildInfo()
	if !ok {
		info = &debug.BuildInfo{}
	}
	for _, s := range info.Settings {
		switch s.Key {
		case "vcs.revision":
			if facts.Revision == "" {
				facts.Revision = s.Value[:min(12, len(s.Value))]
			}
		case "vcs.time":
			facts.Time = s.Value
		case "vcs.modified":
			facts.Modified = s.Value == "true"
		}
	}
	if facts.Version == "" {
		facts.Version = BuildVersion()
	}
	return facts
}

// String returns "0.9.0 (a1b2c3d 2027-01-05, go1.27.5 linux/amd64)".
func (b Build) String() string {
	inside := b.Go + " " + b.Platform
	if b.Revision != "" {
		built := b.Revision
		if b.Modified {
			built += "+changes"
		}
		if len(b.Time) >= len("2006-01-02") {
			built += " " + b.Time[:len("2006-01-02")]
		}
		inside = built + ", " + inside
	}
	return fmt.Sprintf("%s (%s)", b.Version, inside)
}
