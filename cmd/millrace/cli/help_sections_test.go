package cli

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestRulesFollowTheFlagsInEveryFormat(t *testing.T) {
	send := sendCommand
	send.Examples = "millrace send orders # one message"
	send.Help = "First.\nSecond *.\n\n# Input\nLines:\n  a   one\n  b   two\n"
	table := []Command{send, Help}

	require.Regexp(t, `(?s)usage: .*examples:.*flags:.*flags of every command:.*`+
		`\n\nDetails:\n  First.\n\n  Second \*.\n\nInput:\n  Lines:\n\n    a   one\n    b   two\n$`,
		runLine(table, nil, "help", "send").stdout)
	require.Contains(t, Document(table),
		"|\n\n**Details**\n\nFirst.\n\nSecond \\*.\n\n**Input**\n\nLines:\n\n```text\n  a   one\n  b   two\n```\n\n### millrace help")
	require.Regexp(t, `(?s)# one message.*\.TP.*\.B "Details".*\.B "Input"\n\.PP\nLines:\n\.PP\n\.nf\n  a   one\n  b   two\n\.fi\n`,
		ManPage(table, "1"))
}
