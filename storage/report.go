package storage

import (
	"fmt"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/storage/manifest"
)

// QuarantineDir is where a log keeps truncated bytes and unusable files.
const QuarantineDir = "quarantine"

// Report is what opening a log found and did.
type Report struct {
	Clean         bool // closed cleanly: nothing was scanned
	ReadOnly      bool
	Reason        string // why it is read-only
	ScannedBytes  int64
	ScannedFrames int64
	TornBytes     int64 // truncated after the last committed frame and moved to quarantine
	TornFrames    int64 // complete frames among them, which were never known to be durable
	LostSuffix    bool  // the epoch rose
	Damage        []manifest.Damage
	IndexRebuilt  int
	SetAside      []string // files that no manifest lists, moved to quarantine
	Epoch         uint32
	Elapsed       time.Duration
}

// String formats the report as one line for the broker's log. It names only what recovery found or did.
func (r *Report) String() string {
	if r.Clean && !r.ReadOnly && len(r.Damage) == 0 && len(r.SetAside) == 0 {
		return "clean"
	}
	var p []string
	if r.ScannedBytes > 0 {
		p = append(p, fmt.Sprintf("scanned %s, %s in %v", display.Count(r.ScannedFrames, "frame"), display.Count(r.ScannedBytes, "byte"), r.Elapsed.Round(time.Microsecond)))
	}
	if r.TornBytes > 0 {
		p = append(p, fmt.Sprintf("torn tail: truncated %s with %s not known to be durable (kept in %s)", display.Count(r.TornBytes, "byte"), display.Count(r.TornFrames, "whole frame"), QuarantineDir))
	}
	if r.LostSuffix {
		p = append(p, fmt.Sprintf("after a power loss or disk failure, a suffix that was not yet durable may be lost: epoch %d", r.Epoch))
	}
	for _, d := range r.Damage {
		p = append(p, fmt.Sprintf("DAMAGE in segment %d at %d: offsets [%d, %d): %s", d.Segment, d.Pos, d.From, d.To, d.Kind))
	}
	for _, f := range r.SetAside {
		p = append(p, "quarantined "+f)
	}
	if r.ReadOnly {
		p = append(p, "READ-ONLY: "+r.Reason+"; see millrace repair")
	}
	if len(p) == 0 {
		return "empty"
	}
	return strings.Join(p, "; ")
}
