package definitions

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestAQueueOfANewTopicCanStartAtATimeButNotAtAnOffset(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := standalone(t)
		const file = "[topic a]\n[queue a q]\nstart = "
		require.Contains(t, s.apply(cli.ExitRuntime, file+"5").stderr, "not every partition has offset 5")
		require.NotContains(t, s.export(), "[topic a]")
		s.apply(cli.ExitOK, file+"1990-01-01T00:00:00Z")
		require.Contains(t, s.export(), "[queue a q]")
	})
}
