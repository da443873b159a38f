package main

import (
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

func TestEveryHelpBeginsWithPurposeUsageExamplesAndFlags(t *testing.T) {
	t.Parallel()
	names := []string{"", "dev", "server"}
	for _, cmd := range slices.Concat(backupCommands, outboxCommands) {
		names = append(names, cmd.Name)
	}
	for _, name := range names {
		text, err := exec.Command(system.Gateway(t), strings.Fields("help "+name)...).Output()
		require.NoError(t, err, name)
		require.Regexp(t, `^.+\.\n\nusage: \S+ `+name+`.+\n( .+\n)*\nexamples:\n(  .+\n)+(\nflags.*:\n(  .+\n)+(\nEvery configuration key.+\n)?)+\n[A-Z].*:\n`, string(text))
	}
}

func TestExamplesOfHelpHaveValidFlags(t *testing.T) {
	t.Parallel()
	for _, e := range slices.Concat(serveHelp.examples, devHelp.examples) {
		args := strings.Fields(e.Line + " --version")[1:] // it exits once the flags are parsed
		out, err := exec.Command(system.Gateway(t), args...).CombinedOutput()
		require.NoError(t, err, "%s: %s", e.Line, out)
	}
}
