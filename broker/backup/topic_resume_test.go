package backup

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

func TestRestoredTopicIsNotCountedAgainWithoutASeek(t *testing.T) {
	for _, ranBefore := range []bool{false, true} { // the backup then has the group's commit of the start
		t.Run(fmt.Sprint("the group has run before the backup: ", ranBefore), func(t *testing.T) {
			onEachSite(t, func(s *site) {
				offsets, total := map[string]uint64{}, 0
				load := func(_ context.Context, _ string, _ uint32, key string) (uint64, error) { return offsets[key], nil }
				count := func() int {
					g, err := s.cl.JoinGroup("totals", []string{"usage"}, client.ResumeFrom(load))
					require.NoError(s, err)
					ctx, cancel := context.WithTimeout(s.Context(), 10*time.Second)
					defer cancel()
					require.NoError(s, g.Work(ctx, func(ctx context.Context, records []*client.Record) error {
						call := client.GroupCallOf(ctx)
						offsets[call.Keys[0]] = call.To[0]
						total += len(records)
						return nil
					}))
					return total
				}
				_, err := s.cl.EnsureTopic(s.Context(), "usage", client.TopicPartitions(1))
				require.NoError(s, err)
				if ranBefore {
					require.Zero(s, count())
				}
				p, err := s.cl.NewProducer()
				require.NoError(s, err)
				_, err = p.Send(s.Context(), client.Message{Topic: "usage", Value: []byte("1")})
				require.NoError(s, err)
				archive := s.backUp()
				require.Equal(s, 1, count())

				require.NoError(s, s.cl.DeleteTopic(s.Context(), "usage"))
				s.restored(archive, "usage")
				require.Equal(s, 1, count())
				s.restart()
				require.Equal(s, 1, count())
				_, err = s.cl.SeekGroup(s.Context(), "totals", "usage", []protocol.OffsetsItem{{Position: protocol.Start}}, false)
				require.NoError(s, err)
				require.Equal(s, 2, count())
			})
		})
	}
}
