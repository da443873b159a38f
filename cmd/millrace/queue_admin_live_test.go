package main

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/test/testenv"
)

// parsed is one JSON object of an output.
func parsed(t *testing.T, line string) (facts map[string]any) {
	t.Helper()
	require.NoError(t, json.Unmarshal([]byte(line), &facts), line)
	return facts
}

// account returns a subscription's message counts, and checks that they add up.
func account(t *testing.T, b *brokertest.Broker, topic, group string) string {
	t.Helper()
	facts := parsed(t, must(t, b, "", "subs", "show", topic, group, "-o", "json"))
	sum := 0.0
	text := ""
	for _, name := range []string{"ready", "leased", "retrying", "acked", "dead", "expired"} {
		sum += facts[name].(float64)
		if facts[name].(float64) > 0 {
			text += fmt.Sprintf("%v %s ", facts[name], name)
		}
	}
	require.Equal(t, facts["accepted"], sum)
	return strings.TrimSpace(text)
}

func TestSubscriptionsAreCreatedShownChangedAndRemoved(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "topics", "create", "emails", "-p", "2")
		must(t, b, "1\n2\n3\n", "produce", "emails", "-", "-q", "--partition", "1")
		out := must(t, b, "", "subs", "create", "emails", "mailer", "--visibility", "1m", "max_attempts=3", "--ordered", "--from", "-1")
		require.Contains(t, out, "1 accepted = 1 ready + 0 leased")
		require.Regexp(t, `max_attempts +3\n`, out)
		require.Regexp(t, `ordered +yes\n`, out)
		require.Regexp(t, `dead letters +emails.dlq\n`, out)
		facts := parsed(t, must(t, b, "", "subs", "show", "emails", "mailer", "-o", "json"))
		require.Equal(t, 60_000.0, facts["settings"].(map[string]any)["visibility"])
		require.Equal(t, "group", facts["kind"])
		require.Len(t, facts["partitions"], 2)
		require.Regexp(t, `(?m)^partition,consumers,start,.*\n0,0,0,0,0,.*\n1,0,2,2,3,1,1,`, must(t, b, "", "subs", "show", "emails", "mailer", "-o", "csv"))

		got := talk(b, "", "subs", "create", "emails", "mailer")
		require.Equal(t, cli.ExitRuntime, got.code)
		require.Contains(t, got.stderr, "millrace queues set emails mailer")
		must(t, b, "", "subs", "create", "emails", "mailer", "--if-missing", "max_attempts=3")
		got = talk(b, "", "consume", "emails", "--queue", "mailer", "--max-attempts", "9", "-n", "1")
		require.Equal(t, cli.ExitRuntime, got.code)
		require.Contains(t, got.stderr, "millrace queues set emails mailer")

		must(t, b, "", "subs", "create", "emails", "audit", "--kind", "subscriber", "--dead-letters", "none")
		require.Equal(t, "subscriber", parsed(t, must(t, b, "", "subs", "show", "emails", "audit", "-o", "json"))["kind"])
		require.Regexp(t, `(?s)^QUEUE +CONSUMERS .*\naudit +0 +3 +3 .*\nmailer +0 +1 +1 `, must(t, b, "", "subs", "ls", "emails"))
		require.Regexp(t, `(?s)^subscription,kind,.*\nmailer,group,0,1,1,`, must(t, b, "", "subs", "ls", "emails", "-o", "csv"))

		require.Regexp(t, `max_attempts +3 +7\n`, must(t, b, "", "subs", "set", "emails", "mailer", "max_attempts=7", "--dry-run"))
		require.Regexp(t, `(?s)max_attempts +3 +7\ndead_letters +emails.dlq +none\n`, must(t, b, "", "subs", "set", "emails", "mailer", "max_attempts=7", "--dead-letters", "none"))
		require.Regexp(t, `dead_letters +none +emails.broken\n`, must(t, b, "", "subs", "set", "emails", "mailer", "dead_letters=emails.broken"))
		require.Equal(t, "setting,before,after\nordered,yes,no\n", must(t, b, "", "subs", "set", "emails", "mailer", "ordered=no", "-o", "csv"))

		require.Contains(t, must(t, b, "", "subs", "rm", "emails", "mailer", "--dry-run"), "would remove mailer of emails: 1 unsettled message forgotten")
		got = talk(b, "audit\n", "subs", "rm", "emails", "mailer")
		require.Equal(t, cli.ExitRuntime, got.code)
		require.Contains(t, got.stderr, "nothing was done")
		must(t, b, "mailer\n", "subs", "rm", "emails", "mailer")
		must(t, b, "", "subs", "rm", "emails", "audit", "--yes", "-q")
		require.Empty(t, must(t, b, "", "subs", "ls", "emails", "-o", "json"))
		for _, line := range []string{"subs show emails mailer", "subs rm emails mailer --yes", "subs set emails mailer ordered=yes", "peek emails --queue mailer", "subs ls nothing"} {
			got := talk(b, "", strings.Fields(line)...)
			require.Equal(t, cli.ExitNotFound, got.code, "%s: %s", line, got.stderr)
		}
	})
}

func TestMissingDestinationErrorHasAdvice(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "topics", "create", "d", "--destination", "--ttl", "5m")
		require.Regexp(t, `(?s)ttl +5m
.*destination +yes
`, must(t, b, "", "topics", "show", "d"))
		got := talk(b, "", "produce", "d", "a")
		require.Equal(t, cli.ExitRuntime, got.code)
		require.Contains(t, got.stderr, "millrace queues create d QUEUE")
		must(t, b, "", "subs", "create", "d", "g")
		must(t, b, "", "produce", "d", "a")
		require.Contains(t, must(t, b, "", "topics", "set", "d", "destination=no"), "yes     no")
	})
}

func TestPeekDoesNotChangeTheQueue(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "1\n2\n3\n", "produce", "t", "-", "-q", "-k", "key")
		must(t, b, "", "subs", "create", "t", "g", "--backoff-min", "1h", "--backoff-max", "1h")
		must(t, b, "", "consume", "t", "--queue", "g", "-n", "1")
		require.Contains(t, talk(b, "", "consume", "t", "--queue", "g", "--exec", "exit 1", "-n", "2", "--timeout", "2s").stderr, "retry in 1h")
		must(t, b, "4\n", "produce", "t", "-", "-q")
		for range 2 {
			out := must(t, b, "", "peek", "t", "--queue", "g")
			require.Regexp(t, `(?s)t/0@1 +retrying +1 +(1h|59m\d+s) +key +2 +exit status 1\n.*t/0@2 +retrying.*t/0@3 +ready +0 +4\n`, out)
			require.NotContains(t, out, "t/0@0")
			require.Equal(t, "1 ready 2 retrying 1 acked", account(t, b, "t", "g"))
		}
		require.Regexp(t, `^\{"topic":"t","partition":0,"offset":3,"timestamp":"[^"]+","key":null,"value":"4","headers":\[\],"lane":"normal","state":"ready","attempts":0,"until":"","holder":""\}\n$`,
			must(t, b, "", "peek", "t", "--queue", "g", "--state", "ready", "-o", "json"))
		require.Equal(t, 1, strings.Count(must(t, b, "", "peek", "t", "--queue", "g", "-n", "1", "-o", "json"), "\n"))
		require.Equal(t, 2, strings.Count(must(t, b, "", "peek", "t", "--queue", "g", "--state", "retrying", "-n", "0", "-o", "csv", "--partition", "0"), "t/0@"))
		require.Empty(t, must(t, b, "", "peek", "t", "--queue", "g", "--state", "leased", "-o", "json"))
		require.Equal(t, cli.ExitUsage, talk(b, "", "peek", "t").code)
	})
}

func TestDelayedMessagesAreListedMovedReleasedAndCancelled(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		var tickets []string
		for _, after := range []string{"1h", "2h", "3d"} {
			ticket, _, _ := strings.Cut(must(t, b, "", "produce", "t", after, "--delay", after, "-k", "k"+after, "--lane", "low"), " ")
			tickets = append(tickets, ticket)
		}
		out := must(t, b, "", "delay", "ls", "t")
		require.Regexp(t, `(?s)TICKET +DUE IN .*t/0#\d+ +(1h|59m\d+s) +1 +\d+ B +low +k1h\n.*k2h.*k3d`, out)
		require.Equal(t, 2, strings.Count(must(t, b, "", "delay", "ls", "t", "--before", "+1d", "-o", "json"), `"ticket"`))
		got := talk(b, "", "delay", "ls", "t", "-n", "1")
		require.Contains(t, got.stderr, "there are more")
		facts := parsed(t, must(t, b, "", "delay", "stats", "t", "-o", "json"))
		require.Equal(t, 3.0, facts["waiting"])
		require.Regexp(t, `(?s)t: 3 messages waiting.*within 24h +1 +▇+\n.*within 7d +1 `, must(t, b, "", "delay", "stats", "t"))

		require.Regexp(t, tickets[0]+` +true`, must(t, b, "", "delay", "move", tickets[0], "--at", "+5h"))
		require.Regexp(t, `(?m)^`+tickets[0]+` +(5h|4h59m)`, must(t, b, "", "delay", "ls", "t"))
		require.Regexp(t, tickets[1]+`,true\n`, must(t, b, "", "delay", "now", tickets[1], "-o", "csv"))
		require.Equal(t, "2h\n", must(t, b, "", "consume", "t", "-n", "1"))
		require.Regexp(t, tickets[2]+` +true`, must(t, b, "", "delay", "cancel", tickets[2]))

		got = talk(b, "", "delay", "cancel", tickets[0], tickets[1], tickets[2])
		require.Equal(t, cli.ExitNotFound, got.code)
		require.Regexp(t, `(?s)`+tickets[0]+` +true\n`+tickets[1]+` +false\n`+tickets[2]+` +false\n`, got.stdout)
		require.Equal(t, "2h\n", must(t, b, "", "consume", "t", "--to", "end"), "what is cancelled never comes")
		require.Contains(t, must(t, b, "", "delay", "stats", "t"), "0 messages waiting")
		for line, code := range map[string]cli.ExitCode{
			"delay cancel t/0@1": cli.ExitUsage, "delay cancel t": cli.ExitUsage, "delay move t/0#1": cli.ExitUsage, "delay move t/0#1 --at soon": cli.ExitUsage,
			"delay ls nothing": cli.ExitNotFound, "delay now nothing/0#1": cli.ExitNotFound, "delay cancel t/0#99999": cli.ExitNotFound, "delay cancel t/9#1": cli.ExitNotFound,
		} {
			require.Equal(t, code, talk(b, "", strings.Fields(line)...).code, line)
		}
	})
}

func TestTraceShowsMessageHistory(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		ticket, _, _ := strings.Cut(must(t, b, "", "produce", "t", "hello", "--delay", "1h", "-k", "o-1", "-H", "traceparent:00-ab"), " ")
		require.Regexp(t, `(?s)^`+ticket+`  20\S+\n 0\.000s  SCHEDULED +`+ticket+`, due in (1h|59m\d+s)\n`, must(t, b, "", "trace", ticket))
		must(t, b, "", "delay", "now", ticket)
		must(t, b, "", "subs", "create", "t", "mailer", "--backoff-min", "0", "--max-attempts", "2")
		must(t, b, "", "consume", "t", "--queue", "mailer", "--exec", "echo no mailbox >&2; test $MILLRACE_ATTEMPT = 2", "-n", "1", "-q")
		for _, args := range [][]string{{"t/0@0"}, {ticket}, {"t", "--key", "o-1"}, {"t", "--header", "traceparent=00-ab", "--last", "1h"}} {
			out := must(t, b, "", append([]string{"trace"}, args...)...)
			require.Regexp(t, `(?s)^t/0@0  key=o-1  5 B  20\S+  attempts 2\n.*SCHEDULED.*FIRED.*DELIVERED +mailer/\S+ +attempt 1, lease 30s\n.*`+
				`NACKED.*exit status 1: no mailbox\n.*DELIVERED.*attempt 2.*ACKED +mailer/\S+ +total \S+, work \S+\n`, out, "%v", args)
		}
		events := strings.Split(strings.TrimSpace(must(t, b, "", "trace", "t/0@0", "-o", "json")), "\n")
		require.Equal(t, "SCHEDULED", parsed(t, events[0])["kind"])
		require.Equal(t, "t/0@0", parsed(t, events[0])["message"])
		must(t, b, "", "produce", "t", "again", "-k", "o-1")
		require.Regexp(t, `(?s)^t/0@0 .*\n\nt/0@1  key=o-1  5 B `, must(t, b, "", "trace", "t", "-k", "o-1"))
		require.Regexp(t, `(?m)^message,kind,at,`, must(t, b, "", "trace", "t", "-k", "o-1", "-o", "csv"))
		for line, code := range map[string]cli.ExitCode{
			"trace t/0@7": cli.ExitNotFound, "trace t --key none": cli.ExitNotFound, "trace nothing/0@0": cli.ExitNotFound, "trace t": cli.ExitUsage,
			"trace t/0@0 --last 1h": cli.ExitUsage, "trace t --key a --header b=c": cli.ExitUsage, "trace t --header b": cli.ExitUsage,
			"trace t --key a --last 1h --from start": cli.ExitUsage, "trace t/0@0 --key a": cli.ExitUsage, "trace t/9@0": cli.ExitNotFound,
		} {
			got := talk(b, "", strings.Fields(line)...)
			require.Equal(t, code, got.code, "%s: %s", line, got.stderr)
		}
	})
}

func TestSubsPurgeAsksFirstAndAppearsInTraces(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "subs", "create", "emails", "mailer")
		must(t, b, "a\nb\n", "produce", "emails")
		require.Equal(t, "would purge 2 messages from mailer of emails\n", must(t, b, "", "subs", "purge", "emails", "mailer", "--dry-run"))
		got := talk(b, "", "subs", "purge", "emails", "mailer")
		require.Equal(t, cli.ExitRuntime, got.code)
		require.Contains(t, got.stderr, "nothing was done")
		require.Equal(t, "purged 2 messages from mailer of emails\n", must(t, b, "mailer\n", "subs", "purge", "emails", "mailer"))
		require.Regexp(t, `EXPIRED .*mailer.*purged`, must(t, b, "", "trace", "emails/0@1"))
		require.Contains(t, must(t, b, "", "subs", "show", "emails", "mailer", "-o", "json"), `"expired":0,"filtered":0,"purged":2,`)
		for _, line := range []string{"subs show emails mailer -o csv", "subs ls emails -o csv"} {
			require.Regexp(t, `,filtered,skipped,cancelled,purged,replaced\n.*,0,0,0,2,0\n`, must(t, b, "", strings.Fields(line)...))
		}
		require.Equal(t, 0.0, parsed(t, must(t, b, "", "subs", "purge", "emails", "mailer", "--yes", "-o", "json"))["purged"])
	})
}
