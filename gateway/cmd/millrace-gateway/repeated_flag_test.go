package main

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
)

func TestRepeatedAndEmptyFlagsAreRefused(t *testing.T) {
	for want, args := range map[string][]string{
		"--kafka is given twice":            {"--kafka", "127.0.0.1:0", "--kafka", "off"},
		"--listen-cert: the value is empty": {"--listen-cert", ""},
	} {
		err := run(t.Context(), args)
		require.ErrorContains(t, err, want)
		require.Equal(t, cli.ExitUsage, cli.CodeOf(err))
	}
}
