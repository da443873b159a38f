//go:build !skiplong

package cluster

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol/adminwire"
)

func TestClockVerdicts(t *testing.T) {
	const s, h = time.Second, time.Hour
	at := func(offsets ...time.Duration) (list []clockSample) {
		for _, o := range offsets {
			list = append(list, clockSample{wall: o, kept: o})
		}
		return list
	}
	agreed := firstClockVerdict(0).next(0, at(0, 0), 3)
	wrong := agreed.next(h, at(0, 0), 3)
	type result struct {
		state            adminwire.ClockState
		earliest, latest time.Duration
	}
	for name, c := range map[string]struct {
		got  clockVerdict
		want result
	}{
		"alone, any time is right":      {agreed.next(h, nil, 1), result{adminwire.ClockAgreed, h, h}},
		"one ally of three is enough":   {agreed.next(0, at(h, 5*s), 3), result{adminwire.ClockAgreed, 0, 0}},
		"one ally of five is not":       {agreed.next(h, at(h, 0, s, 2*s), 5), result{adminwire.ClockWrong, s, s}},
		"half of four is no majority":   {agreed.next(0, at(0, h, h), 4), result{adminwire.ClockUnconfirmed, 0, 0}},
		"allies must agree too":         {agreed.next(0, at(-4*s, 4*s), 5), result{adminwire.ClockUnconfirmed, 0, 0}},
		"just beyond the tolerance":     {agreed.next(-5*s-1, at(0, 0), 3), result{adminwire.ClockWrong, 0, 0}},
		"a slow reply is no skew":       {agreed.next(5*s+s/2, []clockSample{{roundTrip: s}, {}}, 3), result{adminwire.ClockAgreed, 5*s + s/2, 5*s + s/2}},
		"recovery needs a margin":       {wrong.next(5*s, at(0, 0), 3), result{adminwire.ClockWrong, 0, 0}},
		"recovered":                     {wrong.next(4*s, at(0, 0), 3), result{adminwire.ClockAgreed, 4 * s, 4 * s}},
		"a jump while cut off":          {agreed.next(h, nil, 3), result{adminwire.ClockWrong, 0, 0}},
		"two clocks drifted apart":      {agreed.next(0, []clockSample{{wall: h, kept: h, anchored: true}}, 2), result{adminwire.ClockDisputed, 0, 0}},
		"a peer knows that it is wrong": {agreed.next(0, []clockSample{{wall: h, anchored: true}}, 2), result{adminwire.ClockUnconfirmed, 0, 0}},
		"a peer remembers a majority":   {firstClockVerdict(h).next(h, []clockSample{{wall: 2 * h, kept: s, anchored: true}}, 3), result{adminwire.ClockWrong, s, s}},
		"peers do not compare clocks":   {firstClockVerdict(h).next(h, nil, 3), result{adminwire.ClockUnconfirmed, h, h}},
		"a jump that nobody can judge":  {firstClockVerdict(0).next(h, nil, 3), result{adminwire.ClockJumped, 0, h}},
		"three nodes with three clocks": {firstClockVerdict(0).next(0, at(h, -h), 3), result{adminwire.ClockDisputed, -h, h}},
	} {
		require.Equal(t, c.want, result{c.got.state, c.got.earliest, c.got.latest}, name)
	}
}
