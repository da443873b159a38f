package replica

import (
	"encoding/json"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

func TestAFollowerStoresOnlyTheFramesThatAnAppendAnnounces(t *testing.T) {
	script(t, 3, func(s *sim) {
		h := s.serving(1, nil)
		leader, follower := h.life.g, s.nodes[2]
		last := follower.g.last
		s.isolate(3)
		h.publish(10)
		h.publish(10)
		s.drain(nil)
		read := func(index uint64) []byte {
			f, err := leader.log.ReadFrame(index, nil)
			require.NoError(t, err)
			return f
		}
		next, after := read(last+1), read(last+2)
		damaged := slices.Clone(next)
		damaged[protocol.HeaderSize+8] ^= 1
		term := leader.state.Term
		m := message{kind: kindAppend, node: 1, from: 11, term: term, index: last, logTerm: term, count: 1, extra: uint64(term)}

		for name, body := range map[string][]byte{
			"no frame":      nil,
			"another index": after,
			"two frames":    slices.Concat(next, after),
			"part of one":   next[:len(next)-1],
			"a wrong bit":   damaged,
		} {
			require.Equal(t, []kind{kindUnreadable}, follower.tell(m, body), name)
			require.Equal(t, last, follower.g.log.Written().Index, name)
		}
		require.Equal(t, []kind{kindAppendReply}, follower.tell(m, next))
		require.Equal(t, last+1, follower.g.log.Written().Index)
	})
}

func TestOnlyTheCurrentLeaderCanAnnounceASnapshot(t *testing.T) {
	script(t, 3, func(s *sim) {
		s.serving(1, nil)
		s.pass(1, nil)
		n := s.nodes[2]
		term, members := n.g.state.Term, n.g.state.Members
		other := members.without(members.Voters[1])
		other.Index = 100
		body, err := json.Marshal(other)
		require.NoError(t, err)

		for name, c := range map[string]struct {
			m    message
			body []byte
		}{
			"an earlier term":       {message{node: 1, from: 11, term: term - 1}, body},
			"another sender":        {message{node: 2, from: 12, term: term}, body},
			"no membership":         {message{node: 1, from: 11, term: term}, nil},
			"an invalid membership": {message{node: 1, from: 11, term: term}, []byte(`{"index":100,"voters":[]}`)},
		} {
			c.m.kind, c.m.index, c.m.logTerm = kindSnapshot, 100, term
			require.Empty(t, n.tell(c.m, c.body), name)
			require.Equal(t, members, n.g.state.Members, name)
			require.Zero(t, n.g.files.offered, name)
		}
	})
}
