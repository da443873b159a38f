package behavior

import (
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

// Declaration is what a program says about the queue "q" when it starts. The queue exists.
type Declaration struct {
	MaxAttempts int
	Revision    uint64
	Complete    bool
}

// declarationCases cover rollbacks. The queue begins with the settings of the deployment that is rolled back.
var declarationCases = []testCase{
	{"a declaration with a revision restores the defaults and keeps a pause", []Feature{Queues, Completing}, func(s *scene) {
		s.queue("earlier", "max_attempts=3", "revision=3")
		spec := s.spec("q", []string{"max_attempts=8", "rate=1/h", "visibility=1h", "match=h=placed", "revision=2"})
		spec.DeadLetter = "elsewhere"
		_, err := s.admin.CreateSubscription(s.Context(), Topic, spec, false)
		s.ok(err)
		s.ok(s.admin.PauseSubscription(s.Context(), Topic, "q"))

		s.declare(Declaration{MaxAttempts: 3, Revision: 3})
		got, want := s.describe("q").Spec, s.describe("earlier").Spec
		require.ElementsMatch(s, want.Settings.WithPaused(true), got.Settings)
		require.Equal(s, want.DeadLetter, got.DeadLetter)
		require.Empty(s, got.Match)

		s.publishEvents("paid", "sent")
		s.awaitCounts("q", counts{Ready: 2})
		s.ok(s.admin.ResumeSubscription(s.Context(), Topic, "q"))
		s.work(Worker{})
		s.awaitCounts("q", counts{Acked: 2})
		s.awaitRuns(2)
	}},

	{"a declaration with the revision in force changes only what it names", []Feature{Completing}, func(s *scene) {
		s.queue("q", "max_attempts=8", "ordered=yes", "rate=1/h", "match=h=placed", "revision=2")
		before := s.describe("q").Spec
		s.declare(Declaration{MaxAttempts: 8, Revision: 2})
		require.Equal(s, before, s.describe("q").Spec)

		s.declare(Declaration{MaxAttempts: 3, Revision: 2, Complete: true})
		after := s.describe("q").Spec
		require.EqualValues(s, 3, after.Settings.Get(protocol.SettingMaxAttempts))
		require.EqualValues(s, 1, after.Settings.Get(protocol.SettingOrdered))
		require.Equal(s, before.Match, after.Match)
	}},

	{"a declaration loses no jobs by what it omits, and an outdated one changes nothing", []Feature{Completing}, func(s *scene) {
		s.queue("q", "max_attempts=8", "rate=1/h", "dead_expired=yes", "match=h=placed", "revision=2")
		before := s.describe("q").Spec
		s.declare(Declaration{MaxAttempts: 3, Revision: 1})
		require.Equal(s, before, s.describe("q").Spec)

		s.declare(Declaration{MaxAttempts: 3, Revision: 3, Complete: true})
		after := s.describe("q").Spec
		require.EqualValues(s, 3, after.Settings.Get(protocol.SettingMaxAttempts))
		require.Zero(s, after.Settings.Get(protocol.SettingRate))
		require.EqualValues(s, 1, after.Settings.Get(protocol.SettingDeadExpired))
	}},
}

func (s *scene) declare(d Declaration) {
	s.Helper()
	s.ok(s.in.Declare(s.Context(), s.at, d))
}
