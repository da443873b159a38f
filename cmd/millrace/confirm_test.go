package main

import (
	"io"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestCommandAffectsOnlyWhatItsPromptHasShown(t *testing.T) {
	const (
		create   = "produce t 1 2 3; subs create t t --from start; groups seek t t --to 1 --yes; jobs dead-letter t t/0@2; schema set t -"
		recreate = "topics rm t --yes; " + create
		publish  = "produce t 4 5 6 7"
	)
	for _, c := range []struct{ command, meanwhile, want string }{
		{"topics rm t", recreate, "FENCED"},
		{"topics rm t", publish, `"records":7`},
		{"subs rm t t", publish, `"unsettled":6`},
		{"topics trim t --to end", recreate, "FENCED"},
		{"topics trim t --to end", publish, `"start":3,"records":3`},
		{"subs rm t t", "subs rm t t --yes; subs create t t", "FENCED"},
		{"subs purge t t", publish, `"purged":2`},
		{"jobs purge t t/0@0", recreate, "FENCED"},
		{"groups seek t t --to end", publish, `"after":3`},
		{"groups seek t t --to -1", publish, `"after":2`},
		{"groups rm t", "groups seek t t --to 2 --yes", "FENCED"},
		{"schema rm t", "schema rm t --yes; schema set t -", "FENCED"},
		{"dlq drop t", "dlq drop t --yes; jobs dead-letter t t/0@1", `"moved":0`},
	} {
		t.Run(c.command, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				b := testenv.Start(t)
				run := func(script string) {
					for line := range strings.SplitSeq(script, ";") {
						got := startOnMemnet(t.Context(), b.Addr(), strings.NewReader(`{"type":"number"}`), strings.Fields(line)...).wait()
						require.Equal(t, cli.ExitOK, got.code, "%s: %s", line, got.stderr)
					}
					testenv.Sleep(time.Second)
				}
				run(create)
				stdin, keyboard := io.Pipe()
				defer keyboard.Close()
				asking := startOnMemnet(t.Context(), b.Addr(), stdin, strings.Fields(c.command+" -o json")...)
				testenv.Sleep(time.Minute)
				run(c.meanwhile)
				go io.WriteString(keyboard, "t\n")
				got := asking.wait()
				require.Contains(t, got.stdout+got.stderr, c.want)
			})
		})
	}
}
