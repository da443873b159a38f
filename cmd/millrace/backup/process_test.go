//go:build !skiplong

package backup

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
)

func TestQuietHidesNoticesButNotWarnings(t *testing.T) {
	var stderr strings.Builder
	env := envOf(&cli.Call{World: cli.World{Now: time.Now, Stderr: &stderr}, Quiet: true})
	env.Notice("a notice")
	env.Warn("the points lack %s", "a\nb")
	require.Equal(t, "millrace: the points lack a\\u000ab\n", stderr.String())
}
