package jobwire

import (
	"strconv"
	"strings"
)

// TypeHeader is the header with a job's type. With the setting latest, a job replaces only those of its key and type.
const TypeHeader = "x-job-type"

// The beginnings of the reasons of jobs that count as expired, although they were ended on purpose.
const (
	ReasonCancelled  = "purged: cancelled" // followed by the user; whatever applies to purged jobs applies to these
	ReasonSuperseded = "superseded by "    // followed by the offset of the newer job
)

// SupersededBy returns the offset of the job that replaced an expired one with this reason, or 0.
func SupersededBy(reason string) uint64 {
	digits, found := strings.CutPrefix(reason, ReasonSuperseded)
	if !found {
		return 0
	}
	offset, _ := strconv.ParseUint(digits, 10, 64) // 0 if it is not a number
	return offset
}
