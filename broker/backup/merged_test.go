package backup

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestBackupsFollowMergedSegments(t *testing.T) {
	onEachSite(t, func(s *site) {
		const rounds = 6
		made(s.T, s.cl, "t", partitions(1), protocol.Setting{ID: protocol.SettingCleanup, Value: uint64(protocol.CleanupCompact)})
		p, err := s.cl.NewProducer()
		require.NoError(s, err)
		store, points := s.TempDir(), map[string][]string{}
		f := s.follower(store)
		var want []string
		for i := range rounds {
			for _, key := range []string{fmt.Sprint("kept ", i), "replaced"} {
				_, err := p.Send(s.Context(), client.Message{Topic: "t", Key: []byte(key), Value: []byte(key)})
				require.NoError(s, err)
			}
			s.point(f) // the chain ends in a segment that is about to be merged
			_, err := s.cl.CompactTopic(s.Context(), "t", 0)
			require.NoError(s, err)
			testenv.Sleep(5 * time.Second)
			want = values(s.T, s.cl, "t")
			require.Len(s, want, i+2, strings.Join(want, ", "))
			points[s.point(f)] = want
			if s.cluster != nil {
				s.cluster.Transfer("t", 0, s.cluster.Others(s.cluster.Leader("t", 0))[0])
			}
		}
		info, err := s.cl.DescribeTopic(s.Context(), "t")
		require.NoError(s, err)
		require.Less(s, info.Partitions[0].Segments, uint32(rounds/2+1))

		require.Len(s, chainsIn(s.T, store), 1, "a merge is not another history")
		require.Equal(s, cli.ExitOK, run(s.Context(), nil, "backups", "verify", store).code)
		for at, want := range points {
			requireValues(s.T, store, at, want...)
		}
		s.restored(s.backUp(), "t", "--as", "copy")
		require.Equal(s, want, values(s.T, s.cl, "copy"))
	})
}
