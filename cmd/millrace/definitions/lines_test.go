package definitions

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestKeysThatOnlyCreateAQueueAreNotedIfItExists(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s, file := standalone(t), "[topic a]\n[queue a q]\nkind = subscriber"
		s.apply(cli.ExitOK, file)
		before := s.export()
		require.NotContains(t, s.apply(cli.ExitOK, file).stderr, "no effect")

		got := s.apply(cli.ExitOK, "[queue a q]\nkind = group\nstart = end")
		require.Contains(t, got.stderr, "kind has no effect")
		require.Contains(t, got.stderr, "start has no effect")
		require.Equal(t, before, s.export())
	})
}

func TestAScheduleWithoutCronIsToldWhichLineItLacks(t *testing.T) {
	got := (&site{t: t}).apply(cli.ExitConfig, "[topic a]\n[schedule a s]\nvalue = x")
	require.Regexp(t, `:2 .*needs a line such as cron = `, got.stderr)
}

func TestAZoneAtTheEndOfAnExpressionReplacesThatOfTheSchedule(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := standalone(t)
		s.apply(cli.ExitOK, "[topic a]\n[schedule a s]\ncron = 0 9 * * * Europe/Berlin")
		s.apply(cli.ExitOK, "[schedule a s]\ncron = 0 9 * * * Asia/Tokyo")
		require.Regexp(t, `zone += Asia/Tokyo`, s.export())
	})
}

func TestARuleMayBeQuotedAsAWhole(t *testing.T) {
	rulesOf := func(value string) []access.Rule {
		file := writeFile(t, "[user app]\nallow = "+value)
		set, err := Read(t.Context(), &cli.Call{Quiet: true}, file)
		require.NoError(t, err, value)
		require.Len(t, set.subjects[0].rules, 1)
		return set.subjects[0].rules
	}
	want := rulesOf("read,write topic:a")
	for _, value := range []string{`"read,write topic:a"`, `'read, write topic:a' # the shop`} {
		require.Equal(t, want, rulesOf(value))
	}
}
