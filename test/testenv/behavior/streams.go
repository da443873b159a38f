package behavior

import (
	"context"
	"sync"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
)

// streamCases cover readers.
var streamCases = []testCase{
	{"a follower has no gap or repeat over a kill and a stop", []Feature{Streams}, func(s *scene) {
		var mu sync.Mutex
		var got []Record
		await := func(n int) {
			s.eventually(func() bool { mu.Lock(); defer mu.Unlock(); return len(got) >= n })
		}
		s.fill(0, 3) // the last of four partitions is still empty at the first outage
		end := s.background(func(ctx context.Context) error {
			return s.in.Driver.Follow(ctx, s.at, func(r Record) { mu.Lock(); defer mu.Unlock(); got = append(got, r) })
		})
		await(3)
		s.kill()
		s.fill(3, 8)
		await(8)
		s.stop()
		s.put(0, client.Normal, awkwardValues...)
		await(8 + len(awkwardValues))
		s.ok(end())
		s.readAll(got)
	}},

	{"a reader resumes where it stopped, also after a kill", []Feature{Streams}, func(s *scene) {
		var got []Record
		position := ""
		read := func(n int) {
			records, next, err := s.in.Driver.Resume(s.Context(), s.at, position, n)
			s.ok(err)
			require.Len(s, records, n)
			got, position = append(got, records...), next
		}
		s.put(0, client.Normal, awkwardValues...)
		read(2) // stops inside a batch
		s.fill(0, 6)
		read(3)
		s.kill()
		s.fill(6, 8)
		read(len(awkwardValues) + 8 - len(got))
		s.readAll(got)
	}},

	{"a reader sees log order, whatever the priorities", []Feature{Streams}, func(s *scene) {
		s.put(1, client.Background, "first")
		s.put(1, client.Critical, "second")
		got, _, err := s.in.Driver.Resume(s.Context(), s.at, "", 2)
		s.ok(err)
		s.readAll(got)
	}},
}

// readAll checks that a reader got every stored message once, in order within each partition.
func (s *scene) readAll(records []Record) {
	s.Helper()
	want, got := map[uint32][]Record{}, map[uint32][]Record{}
	for _, r := range s.stored(Topic) {
		want[r.Partition] = append(want[r.Partition], Record{r.Partition, r.Offset, string(r.Key), string(r.Value)})
	}
	for _, r := range records {
		got[r.Partition] = append(got[r.Partition], r)
	}
	require.Equal(s, want, got)
}
