package storage

import (
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/manifest"
)

func TestReportNamesEveryFinding(t *testing.T) {
	for want, report := range map[string]Report{
		"clean":                               {Clean: true},
		"empty":                               {},
		"scanned 1 frame, 90 bytes in 2ms":    {ScannedFrames: 1, ScannedBytes: 90, Elapsed: 2 * time.Millisecond},
		"quarantined a; quarantined b":        {Clean: true, SetAside: []string{"a", "b"}},
		"READ-ONLY: why; see millrace repair": {Clean: true, ReadOnly: true, Reason: "why"},

		"DAMAGE in segment 1 at 2: offsets [4, 5): why":                                                 {Clean: true, Damage: []manifest.Damage{{Segment: 1, Pos: 2, EndPos: 3, From: 4, To: 5, Kind: "why"}}},
		"torn tail: truncated 7 bytes with 2 whole frames not known to be durable (kept in quarantine)": {TornBytes: 7, TornFrames: 2},
		"after a power loss or disk failure, a suffix that was not yet durable may be lost: epoch 3":    {LostSuffix: true, Epoch: 3},
	} {
		require.Equal(t, want, report.String())
	}
}

func TestErrorsNameTheirPlace(t *testing.T) {
	corrupt := &CorruptError{Path: "f", Pos: 1, From: 2, To: 3, Err: io.EOF}
	require.EqualError(t, corrupt, "storage: f damaged at 1, offsets [2, 3): EOF")
	require.ErrorIs(t, corrupt, io.EOF)

	gap := &GapError{Path: "d", Offset: 4, Next: 6}
	require.EqualError(t, gap, "storage: no such frame: offset 4 of d, removed by compaction up to 6")
	require.ErrorIs(t, gap, ErrNoFrame)
	require.NotErrorIs(t, gap, io.EOF)

	outside := &RangeError{Offset: 9, Start: 1, End: 5, Epoch: 2}
	require.EqualError(t, outside, "storage: offset 9 outside [1, 5]")
	outside.Lost = true
	require.EqualError(t, outside, "storage: offset 9 is past the end 5 of a log that lost a suffix (epoch 2)")
}
