package model

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestArchiveLimitRemovesWholeSegments(t *testing.T) {
	var messages []*placed
	for i := range 50 {
		at := time.Duration(i) * time.Second
		messages = append(messages, &placed{Send: &Send{Call: Call{Start: at, End: at}, Bytes: 10 << 10}})
	}
	oldest, newest := 0, len(messages)-1
	for name, c := range map[string]struct {
		segmentBytes, archiveBytes int
		message                    int
		mayLeave                   bool
	}{
		"an old segment":            {64 << 10, 130 << 10, oldest, true},
		"a segment below the limit": {64 << 10, 130 << 10, newest, false},
		"a segment above the limit": {1 << 20, 130 << 10, newest, true},
		"an archive with room":      {1 << 20, 600 << 10, newest, false},
		"no limit":                  {1 << 20, 0, oldest, false},
	} {
		check := &cleanupCheck{Cleanup: &Cleanup{}}
		check.SegmentBytes = c.segmentBytes
		check.ArchiveBytes = c.archiveBytes
		assert.Equal(t, c.mayLeave, check.mayOverflowArchive(messages, c.message, time.Minute), name)
	}
}
