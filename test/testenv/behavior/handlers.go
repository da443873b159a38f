package behavior

import (
	"context"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// hung is a job that ignores its cancellation.
func (s *scene) hung() Step { return Step{Takes: time.Hour, Until: s.Context().Done()} }

// handlerCases cover handlers that hang or fail in the worker of a client library.
var handlerCases = []testCase{
	{"a timeout fails the attempt and frees the slot", nil, func(s *scene) {
		s.queue("q", "visibility=1h", "max_attempts=1")
		s.publish(Message{Key: "k", Value: "hung"})
		s.publish(Message{Key: "k", Value: "next", Timeout: time.Hour})
		s.work(Worker{Timeout: moment, Start: steps{"hung": s.hung()}.start})
		s.awaitCounts("q", counts{Dead: 1, Acked: 1})
		require.Contains(s, header(s.letter("hung"), jobwire.HeaderDeadError), "timed out after ")
	}},

	{"a job's timeout overrides its worker's", nil, func(s *scene) {
		s.queue("q", "max_attempts=1")
		s.publish(Message{Value: "long", Timeout: time.Hour})
		strict := s.work(Worker{Timeout: moment, Start: always(Step{Takes: 3 * moment})})
		s.awaitCounts("q", counts{Acked: 1})
		s.ok(strict.stop())
		s.publish(Message{Value: "short", Timeout: moment})
		s.work(Worker{Start: always(endless)})
		s.awaitCounts("q", counts{Acked: 1, Dead: 1})
	}},

	{"a hung handler loses its slot with its lease", nil, func(s *scene) {
		s.queue("q", "visibility="+s.ample(time.Second).String(), "max_attempts=1")
		s.put(0, client.Normal, "hung", "next")
		s.work(Worker{NoExtend: true, Abandons: true, Start: steps{"hung": s.hung()}.start})
		s.awaitCounts("q", counts{Dead: 1, Acked: 1})
	}},

	{"a worker fails when hung handlers outnumber its slots", nil, func(s *scene) {
		s.queue("q", "max_attempts=1")
		s.put(0, client.Normal, "a", "b")
		ctx, cancel := context.WithTimeout(s.Context(), patience)
		defer cancel()
		err := s.in.Driver.Work(ctx, s.at, Worker{Queue: "q", Slots: 1, Timeout: moment, Drain: time.Second, Start: always(s.hung())})
		require.ErrorContains(s, err, "HANDLERS_HUNG")
		s.awaitCounts("q", counts{Dead: 2})
	}},

	{"the drain timeout releases the job of a hung handler", nil, func(s *scene) {
		s.queue("q", "visibility=1h", "max_attempts=1")
		job := s.publish(Message{Value: "a"})
		p := s.work(Worker{Drain: moment, Abandons: true, Start: always(s.hung())})
		s.awaitRuns(1)
		s.ok(p.stop())
		s.status(Lookup{Receipt: job}, "ready", 0)
	}},

	{"a dead letter and a status name the cause", nil, func(s *scene) {
		s.queue("q", "max_attempts=1")
		job := s.publish(Message{Value: "a"})
		s.work(Worker{Start: always(Step{Result: FailWithCause})})
		s.awaitCounts("q", counts{Dead: 1})
		require.Contains(s, s.status(Lookup{Receipt: job}, "dead", 1).Error, Reason)
		require.Regexp(s, "wrapped.*"+Reason, header(s.letter("a"), jobwire.HeaderDeadError))
	}},

	{"a full topic costs no attempt, and holds up no other job", []Feature{Flows}, func(s *scene) {
		_, err := s.admin.EnsureTopic(s.Context(), "full", client.TopicPartitions(1), client.TopicMaxBacklog(1))
		s.ok(err)
		_, err = s.admin.CreateSubscription(s.Context(), "full", s.spec("q", nil), false)
		s.ok(err)
		s.queue("q", "max_attempts=1", "visibility=4s") // shorter than the wait at a limit
		s.put(0, client.Normal, "fills")
		sends := Step{Then: []string{"next"}, ThenIn: "full"}
		s.work(Worker{Start: steps{"fills": sends, "refused": sends}.start})
		s.awaitCounts("q", counts{Acked: 1})
		require.True(s, s.eventually(func() bool { return len(s.stored("full")) == 1 }))

		s.put(0, client.Normal, "refused", "refused", "refused", "other")
		s.awaitCounts("q", counts{Acked: 2, Retrying: 3})
		var reasons string
		for e, err := range s.admin.Trace(s.Context(), Topic, protocol.Trace{Offset: 1}) {
			s.ok(err)
			reasons += e.Reason
		}
		require.Contains(s, reasons, "a limit refused the settlement: THROTTLED (max_backlog)")
		require.NotContains(s, reasons, "full", "the trace names no other topic")

		_, err = s.admin.AlterTopic(s.Context(), "full", protocol.TopicSettings{{ID: protocol.SettingMaxBacklog}})
		s.ok(err)
		s.awaitCounts("q", counts{Acked: 5})
		require.True(s, s.eventually(func() bool { return len(s.stored("full")) == 4 }))
	}},
}
