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

// answerEach types one answer for each question, and then ends the input.
func answerEach(keyboard *io.PipeWriter, answers ...string) {
	defer keyboard.Close()
	for _, answer := range answers {
		_, _ = io.WriteString(keyboard, answer+"\n") // the command may ask fewer questions
	}
}

func TestCommandAffectsOnlyWhatItsPromptHasShown(t *testing.T) {
	const (
		create   = "produce t 1 2 3; subs create t t --from start; groups seek t t --to 1 --yes; jobs dead-letter t t/0@2; schema set t -"
		recreate = "topics rm t --yes --dead-letters keep; " + create
		publish  = "produce t 4 5 6 7"
	)
	for _, c := range []struct{ command, meanwhile, want string }{
		{"topics rm t --dead-letters delete", recreate, "FENCED"},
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
				go answerEach(keyboard, "t", "t")
				got := asking.wait()
				require.Contains(t, got.stdout+got.stderr, c.want)
			})
		})
	}
}

func TestCommandAsksAgainIfItHasOutgrownItsPrompt(t *testing.T) {
	for _, c := range []struct{ command, meanwhile, question, result string }{
		{"topics rm t", "produce t 4 5 6 7", "7 records", `"records":7`},
		{"queues rm t t", "produce t 4 5 6 7", "6 unsettled messages", `"unsettled":6`},
		{"queues rewind t t --to start", "consume t --queue t -n 2", "at most 3 finished messages", `"messages":3`},
		{"groups seek t t --to start", "consume t -g t -n 2", "at most 3 messages again", `"before":3`},
	} {
		for _, second := range []string{"t", "no"} {
			t.Run(c.command+"/"+second, func(t *testing.T) {
				testenv.Run(t, func(t *testing.T) {
					b := testenv.Start(t)
					for _, line := range []string{"produce t 1 2 3", "consume t --queue t -n 1", "groups seek t t --to 1 --yes"} {
						must(t, b, "", strings.Fields(line)...)
					}
					stdin, keyboard := io.Pipe()
					defer keyboard.Close()
					asking := startOnMemnet(t.Context(), b.Addr(), stdin, strings.Fields(c.command+" -o json")...)
					testenv.Sleep(time.Minute)
					must(t, b, "", strings.Fields(c.meanwhile)...)
					go answerEach(keyboard, "t", second)
					got := asking.wait()
					_, question, _ := strings.Cut(got.stderr, "Nothing was done yet")
					require.Contains(t, question, c.question)
					if second == "t" {
						require.Contains(t, got.stdout, c.result)
						return
					}
					require.NotEqual(t, cli.ExitOK, got.code)
					require.Contains(t, must(t, b, "", strings.Fields(c.command+" -o json --dry-run")...), c.result, "nothing has changed")
				})
			})
		}
	}
}
