package main

import (
	"crypto/tls"
	"flag"
	"fmt"
	"net/http/httptest"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/client/outbox"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/test/testenv/system"
	"github.com/millrace-mq/millrace/test/testenv/tlstest"
	"github.com/millrace-mq/millrace/test/wiretest"
)

// TestGatewayReferenceIsCurrent builds the page from the program's help and a scrape. With -update it writes the page.
func TestGatewayReferenceIsCurrent(t *testing.T) {
	t.Parallel()
	serve := flagRows(t, "--help")
	dev := flagRows(t, "dev", "--help")
	const header = "| flag | meaning |\n|---|---|\n"

	page := "# Gateway flags and metrics\n\n" + cli.GeneratedNote +
		"Start with [running the gateway](../operations/gateway.md). Other pages have its [limits](limits.md#kafka-gateway), " +
		"the rules for [Kafka](../applications/kafka.md) and [SQS](../applications/sqs.md), and the flags of the [backup commands](cli.md).\n\n" +
		"```text\n" + synopsis + "\n```\n\n" +
		"## Flags\n\n" + header + strings.Join(serve, "") +
		"\n## Flags of dev\n\n`dev` runs its own broker, so it lacks the flags for connecting to one. It adds or changes these:\n\n" + header
	for _, row := range dev {
		if !slices.Contains(serve, row) {
			page += row
		}
	}
	page += "\n## Flags of server\n\n`server` runs [a node in the same process](../operations/gateway.md#run-it-in-the-brokers-process). " +
		"It has the flags of [`millrace server`](cli.md), and those above that begin with `--kafka`, `--sqs` or `--listen-`, and `--insecure`. It adds these:\n\n" + header
	for _, row := range flagRows(t, "server", "--help") {
		if regexp.MustCompile("^. `--(from-node|gateway-|nodes-|no-routing|proxy-)").MatchString(row) {
			page += row
		}
	}
	page += "\n## Metrics\n\n`--http` serves these at `/metrics`. Those of a protocol exist only while its listener is on.\n\n" +
		"| name | type | labels | meaning |\n|---|---|---|---|\n" + metricRows(t, scrapeEveryFamily(t))
	page += outboxReference(t)
	wiretest.Golden(t, "../../../docs/reference/gateway.md", page)
}

func outboxReference(t *testing.T) string {
	page := "\n## Outbox commands\n\nStart with [running a relay](../operations/outbox.md). These commands also have the " +
		"[common flags](cli.md) of `millrace`, and `outbox relay` has those for connecting to a broker.\n"
	for _, command := range outboxCommands {
		own := flag.NewFlagSet(command.Name, flag.ContinueOnError)
		command.Setup(own)
		page += "\n### " + command.Name + "\n\n" + command.Summary + ".\n\n| flag | meaning |\n|---|---|\n"
		for _, row := range flagRows(t, append(strings.Fields(command.Name), "--help")...) {
			if own.Lookup(regexp.MustCompile(`--([\w-]+)`).FindStringSubmatch(row)[1]) != nil {
				page += row
			}
		}
	}
	var status outboxStatus
	status.latest.Store(&outboxSample{topics: []outbox.TopicStatus{{Topic: "sales"}}})
	scrape := httptest.NewRecorder()
	status.metrics(scrape, nil)
	return page + "\n### Metrics of the relay\n\nA topic has series only while it has rows in the table.\n\n" +
		"| name | type | labels | meaning |\n|---|---|---|---|\n" + metricRows(t, scrape.Body.String())
}

func flagRows(t *testing.T, args ...string) (rows []string) {
	cmd := exec.Command(system.Gateway(t), args...)
	cmd.Env = []string{} // variables such as MILLRACE_ADDR would change the defaults
	help, err := cmd.Output()
	require.NoError(t, err)
	for _, m := range regexp.MustCompile(`(?m)^  (--.+?)  +(.+)$`).FindAllSubmatch(help, -1) {
		rows = append(rows, fmt.Sprintf("| `%s` | %s |\n", m[1], m[2]))
	}
	return rows
}

// scrapeEveryFamily asks for a missing topic first, because the error counter has no series until an error occurs.
func scrapeEveryFamily(t *testing.T) (scrape string) {
	cert := tlstest.NewAuthority(t, "gateway")
	file := cert.File()
	g := startGateway(t, "dev", "--data", t.TempDir(), "--listen", anyPort, "--api", "off", "--broker-http", "off", "--sqs", anyPort, "--http", anyPort,
		"--listen-cert", file, "--listen-key", file)
	conn, err := tls.Dial("tcp", g.Kafka, cert.Trusting(cert))
	require.NoError(t, err)
	defer conn.Close()
	request := &kmsg.MetadataRequest{Version: 8, Topics: []kmsg.MetadataRequestTopic{{Topic: new("missing")}}}
	_, err = conn.Write(kmsg.NewRequestFormatter().AppendRequest(nil, request, 1))
	require.NoError(t, err)
	system.Await(t, "the error to be counted", func() bool {
		_, scrape = get(t, g.HTTP, "/metrics")
		return strings.Contains(scrape, "kafka_errors_total{")
	})
	return scrape
}

func metricRows(t *testing.T, scrape string) (rows string) {
	family := regexp.MustCompile(`# HELP (\w+) (.+)\n# TYPE \w+ (\w+)\n(\w.+)`)
	label := regexp.MustCompile(`(\w+)="`)
	families := family.FindAllStringSubmatch(scrape, -1)
	require.Len(t, families, strings.Count(scrape, "# HELP"), "a family has no series, so its labels are unknown")
	for _, m := range families {
		name, help, kind, series := m[1], m[2], m[3], m[4]
		var labels []string
		for _, l := range label.FindAllStringSubmatch(series, -1) {
			labels = append(labels, l[1])
		}
		rows += fmt.Sprintf("| `%s` | %s | %s | %s |\n", name, kind, strings.Join(labels, ", "), help)
	}
	return rows
}
