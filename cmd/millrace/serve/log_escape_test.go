package serve

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
)

func TestTheLogEscapesUsersText(t *testing.T) {
	for _, format := range []string{"text", "json"} {
		cfg := config.Default()
		cfg.Log.Format = format
		var out strings.Builder
		log, journal := newLog(&cli.Call{World: cli.World{Stderr: &out}}, cfg, &recoveryNotes{}, false)
		log.Warn("audit", "user", "a\x7f", "on", "b\u009b\u202e\n")
		require.Contains(t, out.String(), `a\u007f`, format)
		require.Contains(t, out.String(), `b\u009b\u202e\n`, format)
		kept, _, _ := journal.After(0, 10)
		require.Equal(t, []string{strings.TrimSuffix(out.String(), "\n")}, kept)
	}
}
