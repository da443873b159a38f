package behavior

import (
	"context"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

// Administering is the feature of a Driver that is also an Administrator.
const Administering Feature = "administering"

// Administrator is the part of a Driver that manages topics, queues and schedules.
type Administrator interface {
	// EnsureTopic creates a topic, or changes these settings.
	EnsureTopic(ctx context.Context, e Endpoint, topic string, settings TopicSettings) error

	DescribeQueue(ctx context.Context, e Endpoint, queue string) (QueueInfo, error)

	// PauseQueue pauses a queue. It returns true if the interface has also waited until no job is leased.
	PauseQueue(ctx context.Context, e Endpoint, queue string) (waited bool, err error)

	ResumeQueue(ctx context.Context, e Endpoint, queue string) error

	// RedriveQueue redrives the dead letters of one queue, in the plainest way that the interface has.
	RedriveQueue(ctx context.Context, e Endpoint, queue string) error

	// Schedules returns the names of the topic's recurring schedules.
	Schedules(ctx context.Context, e Endpoint) ([]string, error)

	DeleteSchedule(ctx context.Context, e Endpoint, name string) error

	// AwaitReply waits for a job with the option that requires a worker. It returns false if there is none.
	AwaitReply(ctx context.Context, e Endpoint, queue string, job Receipt) (ended bool, err error)
}

// TopicSettings are a count, a duration, and the revision that orders declarations.
type TopicSettings struct {
	Partitions int
	Retention  time.Duration
	Revision   uint64
}

// QueueInfo is a part of a queue's description.
type QueueInfo struct {
	Paused               bool
	Ready, Leased, Acked uint64
}

var adminCases = []testCase{
	{"a topic is created, changed, and kept from an older revision", []Feature{Administering}, func(s *scene) {
		ensure := func(settings TopicSettings) error {
			return s.administrator().EnsureTopic(s.Context(), s.at, "orders", settings)
		}
		first, second := TopicSettings{2, time.Hour, 1}, TopicSettings{3, 48 * time.Hour, 2}
		for _, step := range []struct{ declared, want TopicSettings }{{first, first}, {first, first}, {second, second}, {first, second}} {
			s.ok(ensure(step.declared))
			s.soon("the topic's settings", func() bool { return s.settingsOf("orders") == step.want })
		}
		s.ok(ensure(TopicSettings{2, 48 * time.Hour, 3})) // a rollback, which cannot remove partitions
		s.soon("the topic's settings", func() bool { return s.settingsOf("orders") == TopicSettings{3, 48 * time.Hour, 3} })
	}},

	{"a paused queue finishes its leased jobs and starts no others", []Feature{Queues, Administering}, func(s *scene) {
		s.queue("q")
		s.putKeyed("running")
		s.work(Worker{Start: steps{"running": {Takes: s.ample(time.Second)}}.start})
		s.awaitRuns(1)
		waited, err := s.administrator().PauseQueue(s.Context(), s.at, "q")
		s.ok(err)
		if waited {
			require.Equal(s, QueueInfo{Paused: true, Acked: 1}, s.queueInfo("q"))
		}
		s.putKeyed("next")
		s.awaitCounts("q", counts{Acked: 1, Ready: 1})
		s.sleep(moment)
		require.Equal(s, QueueInfo{Paused: true, Acked: 1, Ready: 1}, s.queueInfo("q"))
		s.ok(s.administrator().ResumeQueue(s.Context(), s.at, "q"))
		s.awaitCounts("q", counts{Acked: 2})
		require.Equal(s, QueueInfo{Acked: 2}, s.queueInfo("q"))
	}},

	{"a redrive for one queue reaches only that queue", []Feature{Queues, Administering}, func(s *scene) {
		s.queue("q")
		s.queue("other")
		s.ok(s.administrator().RedriveQueue(s.Context(), s.at, "q")) // there are no letters yet
		s.putKeyed("a")
		for _, queue := range []string{"q", "other"} {
			rejecting := s.work(Worker{Queue: queue, Start: always(Step{Result: Dead})})
			s.awaitCounts(queue, counts{Dead: 1})
			s.ok(rejecting.stop())
		}
		s.ok(s.administrator().RedriveQueue(s.Context(), s.at, "q"))
		s.awaitCounts("q", counts{Dead: 1, Ready: 1})
		s.awaitFiltered("other", 1, counts{Dead: 1}) // the copy is skipped
		s.ok(s.administrator().RedriveQueue(s.Context(), s.at, "other"))
		s.awaitFiltered("other", 1, counts{Dead: 1, Ready: 1})
	}},

	{"schedules are listed and deleted", []Feature{Administering}, func(s *scene) {
		for _, name := range []string{"hourly", "audit"} {
			_, err := s.admin.PutCron(s.Context(), client.Cron{Topic: Topic, Name: name, Every: time.Hour})
			s.ok(err)
		}
		listed := func() []string {
			names, err := s.administrator().Schedules(s.Context(), s.at)
			s.ok(err)
			return names
		}
		require.Equal(s, []string{"audit", "hourly"}, listed())
		s.ok(s.administrator().DeleteSchedule(s.Context(), s.at, "audit"))
		require.Equal(s, []string{"hourly"}, listed())
	}},

	{"a caller learns that its request has no worker", []Feature{Queues, Administering}, func(s *scene) {
		answered := func(job Receipt) bool {
			ended, err := s.administrator().AwaitReply(s.Context(), s.at, "q", job)
			s.ok(err)
			return ended
		}
		s.queue("q")
		first := s.publish(Message{Value: "first"})
		require.False(s, answered(first), "no worker has started")

		worker := s.work(Worker{Start: always(Step{Takes: time.Second})})
		s.awaitRuns(1)
		require.True(s, answered(first), "the worker is busy")
		require.True(s, answered(s.publish(Message{Value: "second"})), "the worker is idle")

		s.ok(worker.stop())
		s.sleep(moment)
		require.False(s, answered(s.publish(Message{Value: "third"})), "the worker has stopped")
		require.True(s, answered(first), "a job that has ended needs no worker")
	}},
}

func (s *scene) administrator() Administrator { return s.in.Driver.(Administrator) }

func (s *scene) queueInfo(queue string) QueueInfo {
	s.Helper()
	info, err := s.administrator().DescribeQueue(s.Context(), s.at, queue)
	s.ok(err)
	return info
}

// settingsOf reads a topic's settings with the Go client.
func (s *scene) settingsOf(topic string) TopicSettings {
	s.Helper()
	info, err := s.admin.DescribeTopic(s.Context(), topic)
	s.ok(err)
	retention, _ := info.Settings.Get(protocol.SettingRetention)
	revision, _ := info.Settings.Get(protocol.SettingTopicRevision)
	return TopicSettings{len(info.Partitions), time.Duration(retention) * time.Millisecond, revision}
}
