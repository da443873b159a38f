//go:build !skiplong

package cluster

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/replica"
	"github.com/millrace-mq/millrace/protocol/adminwire"
)

func TestCompareFramesAllowsForRemovalAndCompaction(t *testing.T) {
	// Each byte is a frame from index 1 on: a letter is its content, * a thinned frame, and - a missing one.
	digest := func(client string, compacted int64, frames string) *answer {
		a := &answer{client: client, digestReply: digestReply{Last: uint64(len(frames)), Compacted: compacted}}
		for i, b := range frames {
			f := (replica.FrameSum{Index: uint64(i + 1), Sum: uint64(b), Size: 100})
			if b == '*' {
				a.Frames = a.Frames.with(replica.FrameSum{Index: f.Index, Sum: f.Sum})
			} else if b != '-' {
				a.Frames = a.Frames.with(f)
			}
		}
		return a
	}
	in := func(first, last uint64, a *answer) *answer {
		a.Segment = indexRange{first, last}
		return a
	}
	removed := func() *answer { return &answer{client: "A", digestReply: digestReply{Last: 2, Removed: true}} }
	differs := func(index uint64, versions ...[]string) *adminwire.Difference {
		return &adminwire.Difference{Index: index, Versions: versions}
	}
	for name, test := range map[string]struct {
		answers []*answer
		last    uint64
		want    adminwire.Comparison
	}{
		"one is shorter":     {[]*answer{digest("A", 0, "abcd"), digest("B", 0, "ab")}, 2, adminwire.Comparison{Frames: 2}},
		"removed on one":     {[]*answer{removed(), digest("B", 0, "abc"), digest("C", 0, "abc")}, 2, adminwire.Comparison{Frames: 2}},
		"kept on one":        {[]*answer{removed(), digest("B", 0, "abc")}, 2, adminwire.Comparison{}},
		"compacted on one":   {[]*answer{digest("A", 7, "-*cd"), digest("B", 0, "abcd")}, 4, adminwire.Comparison{Frames: 2, Skipped: 2}},
		"compacted on all":   {[]*answer{digest("A", 7, "-*c-"), digest("B", 7, "-*c-")}, 4, adminwire.Comparison{Frames: 2}},
		"other boundaries":   {[]*answer{in(1, 9, digest("A", 7, "-b")), in(1, 2, digest("B", 7, "ab"))}, 2, adminwire.Comparison{Frames: 1, Skipped: 1}},
		"same boundaries":    {[]*answer{in(1, 2, digest("A", 7, "a-")), in(1, 2, digest("B", 7, "-b"))}, 2, adminwire.Comparison{Difference: differs(1, []string{"A"}, []string{"B"})}},
		"changed survivor":   {[]*answer{digest("A", 7, "-x"), digest("B", 0, "ab")}, 2, adminwire.Comparison{Skipped: 1, Difference: differs(2, []string{"A"}, []string{"B"})}},
		"different survivor": {[]*answer{digest("A", 7, "a-"), digest("B", 7, "-b"), digest("C", 7, "-b")}, 2, adminwire.Comparison{Difference: differs(1, []string{"B", "C"}, []string{"A"})}},
	} {
		var got adminwire.Comparison
		require.Equal(t, test.last, compareFrames(&got, test.answers), name)
		require.Equal(t, test.want, got, name)
	}
}

func TestReplicasWithDifferentCompactionsAreNotEqual(t *testing.T) {
	first, second := replica.FrameSum{Index: 1, Sum: 1, Size: 100}, replica.FrameSum{Index: 2, Sum: 2, Size: 100}
	c := adminwire.Comparison{Replicas: make([]adminwire.Compared, 2)}
	compareFrames(&c, []*answer{
		{digestReply: digestReply{Last: 2, Compacted: 200, Frames: frameSums{}.with(first).with(second)}},
		{digestReply: digestReply{Last: 2, Compacted: 100, Frames: frameSums{}.with(second)}},
	})
	c.Judge()
	require.Equal(t, adminwire.Incomplete, c.Verdict)
}
