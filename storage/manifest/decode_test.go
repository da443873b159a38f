package manifest_test

import (
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/manifest"
	"github.com/millrace-mq/millrace/storage/sealed"
)

// twoSegments returns the JSON of a valid manifest or archive after a change to its segments.
func twoSegments(t *testing.T, change func(first, second *manifest.Segment)) []byte {
	m := manifest.Manifest{NextSegment: 2, Segments: []manifest.Segment{
		{ID: 0, Base: 10, FirstIndex: 5, Sealed: true, Size: 100, EndOffset: 20, EndIndex: 8},
		{ID: 1, Base: 20, FirstIndex: 9, Sealed: true, Size: 100, EndOffset: 30, EndIndex: 12},
	}}
	change(&m.Segments[0], &m.Segments[1])
	body, err := json.Marshal(&m)
	require.NoError(t, err)
	return body
}

func TestDecodeRefusesImpossibleSegments(t *testing.T) {
	for name, c := range map[string]struct {
		change            func(first, second *manifest.Segment)
		manifest, archive bool // whether each accepts it
	}{
		"unchanged":           {func(_, _ *manifest.Segment) {}, true, true},
		"unassigned id":       {func(_, s *manifest.Segment) { s.ID = 2 }, false, true},
		"open first segment":  {func(s, _ *manifest.Segment) { s.Sealed = false }, false, false},
		"open last segment":   {func(_, s *manifest.Segment) { s.Sealed = false }, true, false},
		"negative size":       {func(s, _ *manifest.Segment) { s.Size = -1 }, false, false},
		"offsets descend":     {func(_, s *manifest.Segment) { s.EndOffset = 19 }, false, false},
		"indexes descend":     {func(_, s *manifest.Segment) { s.EndIndex = 7 }, false, false},
		"no frames":           {func(_, s *manifest.Segment) { s.EndIndex = 8 }, true, false},
		"index 0":             {func(s, _ *manifest.Segment) { s.FirstIndex = 0 }, false, false},
		"offsets overlap":     {func(_, s *manifest.Segment) { s.Base = 19 }, false, false},
		"indexes overlap":     {func(_, s *manifest.Segment) { s.FirstIndex = 8 }, false, false},
		"offsets are missing": {func(_, s *manifest.Segment) { s.Base = 21 }, true, true},
		"indexes are missing": {func(_, s *manifest.Segment) { s.FirstIndex = 10 }, false, true},
	} {
		body := twoSegments(t, c.change)
		require.Equal(t, c.manifest, new(manifest.Manifest).Decode(body) == nil, "manifest: %s", name)
		require.Equal(t, c.archive, new(manifest.Archive).Decode(body) == nil, "archive: %s", name)
	}
}

func TestDecodeKeepsNothingOfAnEarlierContent(t *testing.T) {
	m, a := manifest.Manifest{Epoch: 1, Closed: new(manifest.Closed)}, manifest.Archive{Removing: []uint64{1}}
	require.NoError(t, m.Decode([]byte("{}")))
	require.NoError(t, a.Decode([]byte("{}")))
	require.Zero(t, m)
	require.Zero(t, a)
	var refused *sealed.Error
	require.ErrorAs(t, m.Decode([]byte("{")), &refused)
	require.ErrorAs(t, a.Decode([]byte("{")), &refused)
}
