package repair

import (
	"context"
	"flag"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// The command imports this package, so command_link_test.go sets these.
var (
	Command    cli.Command
	RunCommand func(ctx context.Context, c *cli.Call, disk vfs.FS, only []string, consent *verb.Consent) error
)

// printed runs the command on a disk, and returns its output.
func printed(t *testing.T, disk vfs.FS, args ...string) string {
	t.Helper()
	var out strings.Builder
	call := &cli.Call{World: cli.World{Stdout: &out, Stderr: &out, Now: time.Now}, Args: []string{"memory"}}
	flags := flag.NewFlagSet("repair", flag.ContinueOnError)
	consent := verb.ConsentFlags(flags, "repaired")
	require.NoError(t, flags.Parse(args))
	require.NoError(t, RunCommand(t.Context(), call, disk, nil, consent))
	return out.String()
}

// report is the command's output in JSON.
type report struct {
	OK       bool      `json:"ok"`
	Repaired bool      `json:"repaired"`
	Lost     uint64    `json:"lost"`
	Findings []Finding `json:"findings"`
}
