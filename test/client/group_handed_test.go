package client_test

import (
	"context"
	"fmt"
	"log/slog"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// createFilled creates topic t and sends count messages to each of its partitions. The values are prefix-0, prefix-1 and so on.
func createFilled(t *testing.T, c *client.Client, partitions, count int, prefix string) {
	t.Helper()
	_, err := c.CreateTopic(t.Context(), "t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: uint64(partitions)}}, false)
	require.NoError(t, err)
	p, err := c.NewProducer()
	require.NoError(t, err)
	for n := range uint32(partitions) {
		for i := range count {
			require.NoError(t, p.Async(client.Message{Topic: "t", Partition: client.Partition(n), Value: fmt.Appendf(nil, "%s-%d", prefix, i)}, nil))
		}
	}
	require.NoError(t, p.Close(t.Context()))
}

// committedOffsets returns the position of group g in each partition of topic t; 0 where it has none.
func committedOffsets(t *testing.T, c *client.Client) (list []uint64) {
	t.Helper()
	all, err := c.Committed(t.Context(), "g", "t")
	require.NoError(t, err)
	for _, s := range all {
		if s.Committed == protocol.NoStop {
			s.Committed = 0
		}
		list = append(list, s.Committed)
	}
	return list
}

// Guarantee: a group commits only finished records, and keeps its commits.
func TestGroupCommitsOnlyFinishedRecords(t *testing.T) {
	three := func(b *client.GroupBatch, then func()) {
		for rec := range b.Records() {
			if rec.Offset == 3 {
				then()
				return
			}
		}
	}
	for name, tc := range map[string]struct {
		body func(*testing.T, *client.GroupBatch)
		want uint64
	}{
		"return": {func(_ *testing.T, b *client.GroupBatch) { three(b, func() {}) }, 3},
		"recovered panic": {func(_ *testing.T, b *client.GroupBatch) {
			defer func() { _ = recover() }()
			three(b, func() { panic("handler") })
		}, 3},
		"Goexit":         {func(_ *testing.T, b *client.GroupBatch) { three(b, runtime.Goexit) }, 0},
		"accessors only": {func(_ *testing.T, b *client.GroupBatch) { _, _, _, _ = b.First(), b.End(), b.Held(), b.Records() }, 0},
		"Commit after a break": {func(t *testing.T, b *client.GroupBatch) {
			three(b, func() {})
			require.NoError(t, b.Commit(t.Context()))
		}, 100},
		"CommitAt beyond a break": {func(t *testing.T, b *client.GroupBatch) {
			three(b, func() {})
			require.NoError(t, b.CommitAt(t.Context(), 10))
		}, 10},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				c := testenv.Start(t).Client()
				createFilled(t, c, 1, 100, "m")
				g, err := c.JoinGroup("g", []string{"t"})
				require.NoError(t, err)
				ctx, stop := context.WithCancel(t.Context())
				over := make(chan struct{})
				go func() {
					defer close(over)
					for b, err := range g.Batches(ctx) {
						if err == nil {
							tc.body(t, b)
						}
						if err == nil && b.End() < 100 && b.End() <= tc.want {
							continue // the messages came in several batches
						}
						stop()
					}
				}()
				<-over
				stop()
				require.Equal(t, []uint64{tc.want}, committedOffsets(t, c))
			})
		})
	}
}

func TestGroupRepeatsTheRecordAtWhichTheLoopBreaks(t *testing.T) {
	for name, opts := range map[string][]client.GroupOption{"automatic": nil, "manual": {client.ManualCommit()}} {
		runSubtest(t, name, func(t *testing.T) {
			c := testenv.Start(t).Client()
			createFilled(t, c, 1, 5, "m")
			fails := map[uint64]bool{0: true, 2: true, 4: true} // once each
			var handled []uint64
			ctx, stop := context.WithTimeout(t.Context(), time.Minute)
			defer stop()
			for b, err := range joinGroup(t, c, opts...).Batches(ctx) {
				if err != nil {
					break
				}
				for rec := range b.Records() {
					if fails[rec.Offset] {
						delete(fails, rec.Offset)
						break
					}
					handled = append(handled, rec.Offset)
				}
			}
			require.Equal(t, []uint64{0, 1, 2, 3, 4}, handled)
		})
	}
}

// Guarantee: a group commits only finished records, and keeps its commits.
func TestGroupYieldsUnreadRecordsAsTheNextBatch(t *testing.T) {
	for name, opts := range map[string][]client.GroupOption{"automatic": nil, "manual": {client.ManualCommit()}} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				broker := testenv.Start(t)
				c := broker.Client()
				createFilled(t, c, 4, 50, "m")
				g, err := c.JoinGroup("g", []string{"t"}, opts...)
				require.NoError(t, err)
				ctx, stop := context.WithTimeout(t.Context(), time.Minute)
				defer stop()
				next, batches := make([]uint64, 4), 0
				for b, err := range g.Batches(ctx) {
					if err != nil {
						require.ErrorIs(t, err, context.DeadlineExceeded)
						break
					}
					require.Equal(t, next[b.Partition()], b.First())
					if batches++; batches == 10 {
						broker.DropConnections()
					}
					take := batches % 7 // sometimes none
					if take == 0 && opts == nil {
						continue
					}
					for rec := range b.Records() {
						require.Equal(t, next[rec.Partition], rec.Offset)
						if take == 0 {
							break
						}
						take--
						next[rec.Partition]++
					}
					if opts != nil {
						require.NoError(t, b.CommitAt(ctx, next[b.Partition()]))
					}
				}
				require.Equal(t, []uint64{50, 50, 50, 50}, next)
				require.Equal(t, next, committedOffsets(t, c))
			})
		})
	}
}

func TestGroupWarnsOnceOfALoopThatFinishesNoRecord(t *testing.T) {
	for name, tc := range map[string]struct {
		body     func(*testing.T, *client.GroupBatch)
		warnings int
	}{
		"never iterates": {func(*testing.T, *client.GroupBatch) {}, 1},
		"commits":        {func(t *testing.T, b *client.GroupBatch) { require.NoError(t, b.Commit(t.Context())) }, 0},
		"breaks at the first": {func(_ *testing.T, b *client.GroupBatch) {
			for range b.Records() {
				break
			}
		}, 1},
		"finishes one": {func(_ *testing.T, b *client.GroupBatch) {
			for rec := range b.Records() {
				if rec.Offset > b.First() {
					break
				}
			}
		}, 0},
	} {
		runSubtest(t, name, func(t *testing.T) {
			var log strings.Builder
			c := testenv.Start(t).Client(client.Logger(slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn}))))
			createFilled(t, c, 3, 5, "m")
			g, err := c.JoinGroup("g", []string{"t"})
			require.NoError(t, err)
			ctx, stop := context.WithTimeout(t.Context(), 2*time.Second)
			defer stop()
			for b, err := range g.Batches(ctx) {
				if err == nil {
					tc.body(t, b)
				}
			}
			require.Equal(t, tc.warnings, strings.Count(log.String(), "finished no record"), log.String())
		})
	}
}
