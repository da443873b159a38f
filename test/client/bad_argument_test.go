package client_test

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// errOf returns the error of a call with two results.
func errOf[T any](_ T, err error) error { return err }

func TestRequestWithBadArgumentsIsRefusedLocally(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		conn, c := dial(t, s)
		ctx, p := within(t), producer(t, c, client.MaxBuffered(1, 1<<20))
		var two client.Batch
		require.NoError(t, errors.Join(two.Add(nil, nil), two.Add(nil, nil)))
		for code, errs := range map[protocol.Code][]error{
			protocol.BadName: {
				c.DeleteTopic(ctx, "a b"),
				errOf(c.DescribeTopic(ctx, "a b")),
				errOf(c.Offsets(ctx, "a b", protocol.End)),
				errOf(c.CompactTopic(ctx, "a b", 0)),
				errOf(c.ScheduleStats(ctx, "a b")),
				errOf(c.DescribeGroup(ctx, "")),
				errOf(c.SeekGroup(ctx, "", "t", nil, false)),
				errOf(c.Committed(ctx, "g", "a b")),
				c.CommitGroup(ctx, "", "t", map[uint32]uint64{0: 0}),
				p.AsyncBatch("a b", 0, &two, nil),
			},
			protocol.BadRequest: {
				errOf(c.AlterTopic(ctx, "t", protocol.TopicSettings{{ID: protocol.SettingPartitions}})),
				errOf(client.Open(ctx, s.Addr(), onMemnet, client.Dialer(nil))),
				errOf(client.Open(ctx, s.Addr(), onMemnet, client.Backoff(time.Minute, time.Second))),
				errOf(c.NewProducer(client.Linger(time.Hour))),
				errOf(c.NewProducer(client.Durable(protocol.LevelQuorum + 1))),
			},
			protocol.TooLarge: {
				errOf(c.Offsets(ctx, "t", protocol.End, make([]uint32, protocol.MaxPartitions+1)...)),
				errOf(c.NewProducer(client.BatchBytes(protocol.MaxRun + 1))),
				errOf(c.NewProducer(client.BatchRecords(protocol.MaxRecords + 1))),
				errOf(c.NewProducer(client.MaxBuffered(1<<30, 1))),
				two.Add(nil, nil, client.Header{Name: strings.Repeat("n", 256)}),
				p.AsyncBatch("t", 0, &two, nil),
			},
			protocol.UnknownPartition: {
				collect(raw.Of(c).Frames(ctx, "t", client.OfPartition(protocol.MaxPartitions)))().err,
				p.AsyncBatch("t", protocol.MaxPartitions, &two, nil),
			},
		} {
			for i, err := range errs {
				assert.ErrorIs(t, err, code, "case %d", i)
			}
		}
		settle(t, conn, c) // fails if another request came first
	})
}
