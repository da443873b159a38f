package definitions

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestASectionWithARevisionIsComplete(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := standalone(t)
		s.apply(cli.ExitOK, "[topic a]\nretention = 30d\nmax_ids = 777\n[queue a q]\nmatch = type=a\nrate = 5/s\ninherit_key = no\ndead_letters = other")
		const second = "[topic a]\nrevision = 2\n[queue a q]\nrevision = 2"
		require.Contains(t, s.apply(cli.ExitRuntime, second).stderr, "add --yes")
		s.apply(cli.ExitOK, second, "--yes")
		require.NotRegexp(t, "max_ids|match|rate|other|inherit_key", s.export())
		require.Contains(t, s.export(), "retention = 30d")
		s.apply(cli.ExitOK, second, "--check")
	})
}

func TestASectionWithARevisionMatchesTheQueueOfAShareGroup(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := standalone(t)
		s.apply(cli.ExitOK, "[topic a]\n[queue a q]")
		adoption := &settingrules.LabelChange{Name: "q", Set: settingrules.Labels{settingrules.ShareGroup: settingrules.ShareCreated}}
		require.NoError(t, raw.Of(s.client).Ask(t.Context(), protocol.OpSubscriptionLabel, "a", adoption, nil))
		const declared = "[topic a]\n[queue a q]\nrevision = 2"
		s.apply(cli.ExitOK, declared)
		s.apply(cli.ExitOK, declared, "--check", "--strict")
	})
}

func TestAForeignWildcardIsRefusedAndExportedEscaped(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := standalone(t)
		require.Contains(t, s.apply(cli.ExitRuntime, "[topic a]\n[queue a q]\nmatch = type=a.>").stderr, "you probably mean type=a.*")
		s.apply(cli.ExitOK, "[topic a]\n[queue a q]\nmatch = type=a.\\>")
		standalone(t).apply(cli.ExitOK, s.export())
	})
}
