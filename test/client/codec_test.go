package client_test

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

type seatPlan struct{ Seats int }

var seatPlans client.Codec[seatPlan]

func recordWith(value []byte) *client.Record {
	return &client.Record{Topic: "t", Record: protocol.Record{Offset: 7, Value: value}}
}

func TestCodecTellsNullAndTombstonesFromValues(t *testing.T) {
	_, err := seatPlans.Decode(recordWith([]byte(" null\n")))
	require.EqualError(t, err, "client: cannot decode t/0@7 as client_test.seatPlan: the value is null")
	_, err = seatPlans.Decode(recordWith(nil))
	require.ErrorContains(t, err, "tombstone")
	_, err = seatPlans.Decode(recordWith([]byte{}))
	require.Error(t, err)

	var pointers client.Codec[*seatPlan]
	deleted, err := pointers.Decode(recordWith(nil))
	require.NoError(t, err)
	require.Nil(t, deleted)
	_, err = pointers.Decode(recordWith([]byte("null")))
	require.Error(t, err)
	_, err = pointers.Message("t", nil, nil)
	require.ErrorIs(t, err, protocol.BadRequest)

	var lists client.Codec[[]int]
	m, err := lists.Message("t", nil, nil)
	require.NoError(t, err)
	_, err = lists.Decode(recordWith(m.Value))
	require.NoError(t, err)
}

func TestCodecOfAnotherFormat(t *testing.T) {
	same := func(b []byte) ([]byte, error) { return b, nil }
	raw := client.NewCodec(same, same)
	m, err := raw.Message("t", nil, nil)
	require.NoError(t, err)
	require.NotNil(t, m.Value, "an empty encoding is no tombstone")

	rec := recordWith([]byte("kept"))
	value, err := raw.Decode(rec)
	require.NoError(t, err)
	clear(rec.Value)
	require.Equal(t, "kept", string(value))

	_, err = client.NewCodec(nil, func(b []byte) (byte, error) { return b[9], nil }).Decode(rec)
	require.ErrorContains(t, err, "panic")
	_, err = client.NewCodec(nil, same).Message("t", nil, nil)
	require.ErrorContains(t, err, "no function to encode")
}

func TestTypedHandlersMakeDeadLettersOfUndecodableValues(t *testing.T) {
	type handle func(...seatPlan) error
	slowRetries := client.RetryBackoff(time.Hour, time.Hour)
	for name, work := range map[string]func(context.Context, *testing.T, *client.Client, handle) error{
		"Work": func(ctx context.Context, t *testing.T, c *client.Client, h handle) error {
			q, err := c.Queue("t", "w", slowRetries)
			require.NoError(t, err)
			return q.Work(ctx, 1, seatPlans.Handler(func(_ context.Context, _ *client.Delivery, p seatPlan) error {
				return h(p)
			}))
		},
		"WorkMany": func(ctx context.Context, t *testing.T, c *client.Client, h handle) error {
			q, err := c.Queue("t", "w", slowRetries)
			require.NoError(t, err)
			return q.WorkMany(ctx, client.SetOptions{},
				seatPlans.SetHandler(func(_ context.Context, set []*client.Delivery, values []seatPlan) error {
					if len(set) != len(values) {
						return errors.New("the lists differ")
					}
					return h(values...)
				}))
		},
	} {
		runSubtest(t, name, func(t *testing.T) {
			k := newKeyedTopic(t, testenv.Start(t).Client())
			for seats, bad := range [][]byte{[]byte("{"), []byte("null"), nil, []byte(`{"Seats":"two"}`)} {
				m, err := seatPlans.Message("t", []byte("a"), seatPlan{seats})
				require.NoError(t, err)
				k.send(m)
				k.send(client.Message{Key: []byte("a"), Value: bad})
			}
			ctx, stop := context.WithTimeout(within(t), time.Minute)
			defer stop()
			var got []seatPlan
			require.NoError(t, work(ctx, t, k.c, func(values ...seatPlan) error {
				got = append(got, values...)
				return nil
			}))
			require.Equal(t, []seatPlan{{0}, {1}, {2}, {3}}, got)
			letters := 0
			for rec, err := range k.c.Read(within(t), "t.dlq", client.Until(protocol.End)) {
				require.NoError(t, err)
				require.Contains(t, string(rec.Headers), "cannot decode: ")
				letters++
			}
			require.Equal(t, 4, letters)
		})
	}
}

func TestTypedGroupHandlerGetsTheOtherRecordsInOrder(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		k := newKeyedTopic(t, testenv.Start(t).Client())
		for _, value := range []string{`{"Seats":0}`, "{", `{"Seats":2}`, `{"Seats":3}`, "null", `{"Seats":5}`} {
			k.put("a", value)
		}
		g, err := k.c.JoinGroup("g", []string{"t"})
		require.NoError(t, err)
		var handled []uint64
		typed := seatPlans.GroupHandler(func(_ context.Context, records []*client.Record, values []seatPlan) error {
			for i, rec := range records {
				assert.EqualValues(t, rec.Offset, values[i].Seats)
				handled = append(handled, rec.Offset)
			}
			return nil
		})
		ctx, stop := context.WithTimeout(within(t), time.Minute)
		defer stop()
		require.NoError(t, g.Work(ctx, typed))
		require.Equal(t, []uint64{0, 2, 3, 5}, handled)
		require.EqualValues(t, 2, countLetters(t, k.c))

		var undecodable client.Record
		require.ErrorContains(t, typed(t.Context(), []*client.Record{&undecodable}), "cannot decode", "outside Work")
	})
}

func TestTypedTableDropsAndListsAnUndecodableValue(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var log strings.Builder
		b := testenv.Start(t)
		k := newKeyedTopic(t, b.Client(), compactedTopic)
		k.put("a", `{"Seats":1}`)
		k.put("b", "repaired before the load")
		k.put("b", `{"Seats":2}`)
		c := b.Client(client.Logger(slog.New(slog.NewTextHandler(&log, nil))))
		table, err := seatPlans.Table(within(t), c, "t")
		require.NoError(t, err)
		require.Equal(t, map[string]seatPlan{"a": {1}, "b": {2}}, maps.Collect(table.All()))
		require.Empty(t, table.Undecodable())

		k.put("a", "{")
		k.put("b", "null")
		testenv.Sleep(time.Second)
		_, ok := table.Get("a")
		require.False(t, ok)
		require.Zero(t, table.Len())
		require.ErrorContains(t, table.Undecodable()["a"], "cannot decode t/0@3")

		k.put("a", `{"Seats":3}`)
		k.remove("b")
		testenv.Sleep(time.Second)
		require.Equal(t, map[string]seatPlan{"a": {3}}, maps.Collect(table.All()))
		require.Empty(t, table.Undecodable())
		table.Close()
		require.NoError(t, c.Close())
		require.Equal(t, 1, strings.Count(log.String(), "cannot decode"))
	})
}

func TestTypedCallWithoutAHandlerIsRefusedByWork(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c, _ := loggedClient(t, 1)
		q, err := c.Queue("t", "q")
		require.NoError(t, err)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		var echo client.Call[string, string]
		require.ErrorIs(t, q.Work(ctx, 1, echo.Handler(nil)), protocol.BadRequest)
	})
}
