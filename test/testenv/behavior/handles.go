package behavior

import (
	"fmt"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

// handleCases cover the rule that a saved position or ID leads to the final outcome of its job.
var handleCases = []testCase{
	{"a saved job leads through its delay, two redrives and new partitions", []Feature{Queues, Statuses, Delays, IDs, Rejecting, Redriving, Following}, func(s *scene) {
		s.queue("q")
		s.alter(protocol.SettingIDWindow, 0)
		id := timedID()
		byTicket := Lookup{Receipt: s.publish(Message{Key: "k", Value: "a", ID: id, Delay: moment})}
		byOffset := Lookup{Receipt: Receipt{Partition: byTicket.Partition}}
		s.work(Worker{Results: true, Start: s.rejectFirst(2)})
		for redrives := range 2 {
			s.awaitCounts("q", counts{Dead: uint64(redrives + 1)})
			s.status(Lookup{ID: id, Wait: time.Minute}, "dead", 1)
			s.alter(protocol.SettingPartitions, s.partitions+redrives+1)
			s.ok(s.in.Driver.Redrive(s.Context(), s.at, redrives == 1))
		}
		done := s.status(Lookup{ID: id, Wait: time.Minute}, "acked", 1)
		require.Contains(s, done.Result, ResultText)
		s.kill()
		for _, l := range []Lookup{byTicket, byOffset, {ID: id}} {
			s.status(l, "dead", 1)
			l.Wait = time.Minute
			require.Equal(s, done, s.status(l, "acked", 1))
			l.Wait, l.Follow = 0, true
			require.Equal(s, done, s.status(l, "acked", 1))
		}
	}},

	{"cancelling a redriven job cancels its copy", []Feature{Queues, Statuses, Rejecting, Redriving, Following}, func(s *scene) {
		s.queue("q")
		job := Lookup{Receipt: s.publish(Message{Value: "a"}), Follow: true}
		s.work(Worker{Start: s.rejectFirst(1)})
		s.awaitCounts("q", counts{Dead: 1})
		s.ok(s.admin.PauseSubscription(s.Context(), Topic, "q"))
		s.ok(s.in.Driver.Redrive(s.Context(), s.at, false))
		s.status(job, "ready", 0)
		s.status(Lookup{Receipt: job.Receipt, Cancel: true}, "cancelled", 0)
		s.status(job, "cancelled", 0)
	}},

	{"a replaced job leads to the newest one of its type", []Feature{Queues, Statuses, JobControl, Following}, func(s *scene) {
		s.queue("q", "latest=yes", "ordered=yes")
		p, err := s.admin.NewProducer()
		s.ok(err)
		for _, v := range []string{"a1", "b1", "a2", "b2", "c1"} {
			_, err := p.Send(s.Context(), client.Message{Topic: Topic, Partition: client.Partition(0), Key: []byte("k"), Value: []byte(v),
				Headers: []client.Header{{Name: client.HeaderJobType, Value: []byte(v[:1])}}})
			s.ok(err)
		}
		s.ok(p.Close(s.Context()))
		s.work(Worker{Slots: 3, Start: steps{"a2": {Result: Dead}}.start})
		s.awaitCounts("q", counts{Acked: 2, Dead: 1, Expired: 2})
		require.Equal(s, []string{"a2#1", "b2#1", "c1#1"}, s.jobs())
		s.status(Lookup{Follow: true}, "dead", 1)
		s.status(Lookup{Receipt: Receipt{Offset: 1}, Follow: true}, "acked", 1)
		s.status(Lookup{Receipt: Receipt{Offset: 1}, Cancel: true}, "expired", 0)
	}},
}

// timedID returns a UUID of version 7.
func timedID() string { return fmt.Sprintf("%012x70008000000000000000", time.Now().UnixMilli()) }

// rejectFirst makes the first n jobs dead letters.
func (s *scene) rejectFirst(n int) func(Job) Step {
	return func(Job) Step {
		if len(s.log()) <= n {
			return Step{Result: Dead}
		}
		return Step{}
	}
}

func (s *scene) alter(id protocol.SettingID, value int) {
	s.Helper()
	_, err := s.admin.AlterTopic(s.Context(), Topic, protocol.TopicSettings{{ID: id, Value: uint64(value)}})
	s.ok(err)
}
