package definitions

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/cluster/peer"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func TestKeyRateIsAConflictWhileAnUpgradeIsHeld(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t, clustertest.Options{Cluster: func(_ *clustertest.Node, o *cluster.Options) {
			o.Build = peer.Build{Level: meta.CurrentLevel, Hold: meta.LevelKeyRate - 1}
		}})
		s := &site{t, c.Client(), cli.World{Env: []string{"MILLRACE_ADDR=" + c.Nodes[0].Addr}, Dialer: c.Dial}}
		s.apply(cli.ExitOK, "[topic a]\n[queue a old]\nkey_rate = 0")
		before := s.export()
		for _, name := range []string{"old", "new"} {
			got := s.run("[topic a]\n[topic b]\n[queue a "+name+"]\nkey_rate = 2/s", "apply", "-f", "-")
			require.NotEqual(t, cli.ExitOK, got.code)
			require.Equal(t, before, s.export())
			require.Regexp(t, ":4: .*key_rate is not available yet: .*node", got.stderr)
		}
	})
}
