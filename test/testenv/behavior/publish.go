package behavior

import (
	"fmt"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
)

// awkwardValues are changed by anything that trims, decodes, re-encodes or splits a value.
var awkwardValues = []string{
	"",
	"dGVzdA==",
	`{"b": "<é&\u00e9>",  "a":[1.0, 2e1]}`,
	"\ufeff \"😀\u2028\\n\t\r",
	"two\r\n\nlines\n",
	"\xff\xfe\x00\x80",
}

// publishCases cover what a publish stores, and when it is delivered.
var publishCases = []testCase{
	{"a key has the same partition as in the Go client", []Feature{Positions}, func(s *scene) {
		p, err := s.admin.NewProducer()
		s.ok(err)
		for _, key := range []string{"a", "b", "c", "é &+%2F"} {
			ack, err := p.Send(s.Context(), client.Message{Topic: Topic, Key: []byte(key), Value: []byte("go")})
			s.ok(err)
			require.Equal(s, Receipt{Partition: ack.Partition, Offset: ack.Offset + 1}, s.publish(Message{Key: key, Value: "driver"}))
		}
		s.ok(p.Close(s.Context()))
	}},

	{"every route stores the same bytes", nil, func(s *scene) {
		require.NotEmpty(s, s.in.Routes)
		want, got := map[string]string{}, map[string]string{}
		for _, route := range s.in.Routes {
			for i, value := range awkwardValues {
				key := fmt.Sprint(route.Name, "-", i)
				if route.Accepts == nil || route.Accepts(value) {
					require.NoError(s, route.Send(s.Context(), s.at, key, value), key)
					want[key] = value
				}
			}
		}
		s.sleep(2 * time.Second)
		s.eventually(func() bool {
			for _, r := range s.stored(Topic) {
				require.NotNil(s, r.Value, "%s is a tombstone", r.Key)
				got[string(r.Key)] = string(r.Value)
			}
			return len(got) >= len(want)
		})
		require.Equal(s, want, got)
	}},

	{"a worker gets the bytes that were stored", []Feature{Queues}, func(s *scene) {
		s.queue("q")
		s.put(1, client.Normal, awkwardValues...)
		s.work(Worker{})
		s.awaitCounts("q", counts{Acked: uint64(len(awkwardValues))})
		for i, r := range s.log() {
			require.Equal(s, Record{Partition: uint32(1 % s.partitions), Offset: uint64(i), Value: awkwardValues[i]}, r.Record)
		}
	}},

	{"an expired message is neither delivered nor retried", []Feature{Queues, TTLs}, func(s *scene) {
		s.queue("q", "backoff_min="+s.ample(2*time.Second).String())
		s.publish(Message{Value: "expired", TTL: time.Second})
		s.sleep(time.Second + moment)
		for _, v := range []string{"fails", "outlasts"} {
			s.publish(Message{Value: v, TTL: s.ample(time.Second)})
		}
		s.work(Worker{Slots: 2, Start: steps{"fails": {Result: Fail}, "outlasts": {Takes: s.ample(2 * time.Second)}}.start})
		s.awaitCounts("q", counts{Expired: 2, Acked: 1})
		s.ran("fails#1", "outlasts#1")
	}},

	{"a time to live counts from the due time", []Feature{Queues, TTLs, Delays}, func(s *scene) {
		s.queue("q")
		s.publish(Message{Value: "expired", Delay: moment, TTL: time.Second})
		s.publish(Message{Value: "alive", Delay: s.ample(1500 * time.Millisecond), TTL: s.ample(time.Second)})
		s.sleep(s.ample(2 * time.Second))
		s.work(Worker{})
		s.awaitCounts("q", counts{Expired: 1, Acked: 1})
		s.ran("alive#1")
	}},

	{"a delayed message comes once and on time, also after a kill", []Feature{Queues, Delays}, func(s *scene) {
		s.queue("q")
		began := time.Now()
		r := s.publish(Message{Value: "soon", Delay: s.ample(time.Second)})
		if s.has(Cancelling) {
			require.NotZero(s, r.Ticket)
		}
		s.publish(Message{Value: "later", Delay: s.ample(8 * time.Second)})
		require.Empty(s, s.stored(Topic))
		s.work(Worker{})
		s.awaitCounts("q", counts{Acked: 1})
		s.kill()
		s.awaitCounts("q", counts{Acked: 2})
		s.ran("soon#1", "later#1")
		s.startedAfter("soon#1", began, time.Second)
		s.startedAfter("later#1", began, 8*time.Second)
	}},

	{"a cancel succeeds exactly if the message is never delivered", []Feature{Delays, Cancelling}, func(s *scene) {
		delay := time.Second
		if s.realTime {
			delay = time.Hour // a cancel may be late; virtual time covers what happens at the due time
		}
		cancelled, delivered := s.publish(Message{Value: "cancelled", Delay: delay}), s.publish(Message{Value: "delivered", Delay: time.Second})
		require.True(s, s.cancel(cancelled, false))
		require.False(s, s.cancel(cancelled, false))
		s.sleep(time.Second)
		s.soon("the delivery", func() bool { return len(s.stored(Topic)) > 0 })
		require.False(s, s.cancel(delivered, false))
		require.Equal(s, []string{"delivered"}, valuesOf(s.stored(Topic)))
	}},

	{"an ID stores one message, also after a kill", []Feature{IDs}, func(s *scene) {
		m := Message{Value: "a", ID: "id"}
		first := s.publish(m)
		require.False(s, first.Duplicate)
		first.Duplicate = true
		require.Equal(s, first, s.publish(m))
		s.kill()
		require.Equal(s, first, s.publish(m))
		_, err := s.in.Driver.Publish(s.Context(), s.at, Message{Value: "b", ID: "id"})
		require.ErrorContains(s, err, "ID_CONFLICT")

		p, err := s.admin.NewProducer()
		s.ok(err)
		ack, err := p.Send(s.Context(), client.Message{Topic: Topic, Value: []byte("a"), ID: "id"})
		s.ok(err)
		require.True(s, ack.Duplicate, "the Go client repeats it")
		s.ok(p.Close(s.Context()))
		require.Equal(s, []string{"a"}, valuesOf(s.stored(Topic)))
	}},

	{"an ID with another header is a conflict", []Feature{IDs, StrictIDs, Filters}, func(s *scene) {
		m := Message{Value: "a", ID: "id", Header: "placed"}
		s.publish(m)
		require.True(s, s.publish(m).Duplicate)
		m.Header = "refunded"
		_, err := s.in.Driver.Publish(s.Context(), s.at, m)
		require.ErrorContains(s, err, "ID_CONFLICT")
	}},

	{"the ID of a cancelled message stays taken until it is freed", []Feature{IDs, StrictIDs, Delays, Cancelling}, func(s *scene) {
		m := Message{Value: "a", ID: "id"}
		want := s.publish(Message{Value: "a", ID: "id", Delay: time.Hour})
		want.Duplicate = true
		require.Equal(s, want, s.publish(m))
		require.True(s, s.cancel(want, false))
		requireConflict := func() {
			_, err := s.in.Driver.Publish(s.Context(), s.at, Message{Value: "a", ID: "id", Delay: 2 * time.Hour})
			require.ErrorContains(s, err, "ID_CONFLICT")
		}
		requireConflict()
		s.kill()
		requireConflict()
		require.Empty(s, s.stored(Topic))
		require.True(s, s.cancel(want, true))
		require.Equal(s, Receipt{Partition: want.Partition}, s.publish(m))
		require.Equal(s, []string{"a"}, valuesOf(s.stored(Topic)))
	}},

	{"a full topic refuses a message until a worker makes room", []Feature{Queues}, func(s *scene) {
		_, err := s.admin.EnsureTopic(s.Context(), Topic, client.TopicMaxBacklog(int64(s.partitions)))
		s.ok(err)
		s.queue("q")
		s.publish(Message{Key: "k", Value: "first"})
		_, err = s.in.Driver.Publish(s.Context(), s.at, Message{Key: "k", Value: "refused"})
		require.ErrorContains(s, err, "THROTTLED")
		s.work(Worker{})
		s.awaitCounts("q", counts{Acked: 1})
		s.publish(Message{Key: "k", Value: "second"})
		require.Equal(s, []string{"first", "second"}, valuesOf(s.stored(Topic)))
	}},
}

func (s *scene) cancel(r Receipt, freeID bool) bool {
	s.Helper()
	done, err := s.in.Driver.Cancel(s.Context(), s.at, r, freeID)
	s.ok(err)
	return done
}
