package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/millrace-mq/millrace/api/httpapi"
	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/broker/metrics"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol"
)

//go:generate go run . docs --dir ../../docs/reference

var docsCommand = cli.Command{
	Name:    "docs",
	Offline: true,
	Summary: "Write the generated documents",
	Hidden:  true,
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		dir := fs.String("dir", "docs", "`DIRECTORY` to write the reference pages to")
		return func(_ context.Context, c *cli.Call) error { return writeDocs(c, *dir) }
	},
}

// examplesCommand lists the examples for the test that runs them.
var examplesCommand = cli.Command{
	Name:    "examples",
	Offline: true,
	Summary: "Print the examples of every command, and what each needs",
	Hidden:  true,
	Setup: func(*flag.FlagSet) cli.RunFunc {
		return func(_ context.Context, c *cli.Call) error {
			out := c.Rows("command", "prepare", "examples")
			for _, cmd := range c.Commands {
				if !cmd.Hidden {
					out.Add(cmd.Name, cmd.Prepare, cmd.Examples)
				}
			}
			return out.Flush()
		}
	},
}

type generatedDoc struct{ name, text string }

func generatedDocs(commands []cli.Command) []generatedDoc {
	return []generatedDoc{
		{"cli.md", cli.Document(commands, helpTopics...)},
		{"config.md", configDoc()},
		{"metrics.md", metricsDoc()},
		{"settings.md", settingsDoc()},
		{"routes.md", routesDoc()},
	}
}

// writeDocs generates the reference pages from the tables in the code, writes them to dir and lists the files. go
// generate runs it to keep docs/reference up to date.
func writeDocs(c *cli.Call, dir string) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	out := c.Rows("file", "bytes")
	for _, doc := range generatedDocs(c.Commands) {
		file := filepath.Join(dir, doc.name)
		if err := os.WriteFile(file, []byte(doc.text), 0o644); err != nil {
			return err
		}
		out.Add(file, len(doc.text))
	}
	return out.Flush()
}

// configDoc is docs/reference/config.md.
func configDoc() string {
	var b strings.Builder
	b.WriteString("# Configuration\n\n" + cli.GeneratedNote +
		"A key is set by a flag (`--storage.data_dir DIR`), by the environment (`MILLRACE_STORAGE_DATA_DIR`), or in the file that " +
		"`--config` or `MILLRACE_CONFIG` names; that is also their order of precedence. There is no default file. Everything " +
		"is checked before the broker opens anything, and every problem is reported at once (exit code 78).\n" +
		"\n" +
		"The file has lines `key = value`. A comment starts with `#` or `;` at the start of a line or after a space; after a " +
		"value, `; ` and ` // ` start one too. Quote a value that contains these or has spaces at its ends: double quotes " +
		"take Go escapes, single and typographic quotes take none. The file is UTF-8, or UTF-16 with a byte order mark, with " +
		"LF, CRLF or CR line endings, and at most 1 MiB. `millrace config init` prints one with all defaults, `millrace " +
		"config show --origin` says where each value comes from.\n" +
		"\n" +
		"Quotes around the whole value of a variable or flag are removed. An unknown `MILLRACE_` variable is an error, " +
		"except those that Kubernetes injects for a Service named `millrace` or `millrace-*`.\n" +
		"\n" +
		"In `storage.data_dir` and `tls.*`, a leading `~`, `${NAME}` and `$NAME` are expanded, in quotes too (after the " +
		"start of the path, `$NAME` only in upper case). An unset variable is an error; `$$NAME` is a literal `$NAME`. If " +
		"the literal text, with its quotes, `~`, `$` or `;`, already names a data directory or TLS file, the broker uses " +
		"that and logs a warning.\n" +
		"\n" +
		strings.ReplaceAll(valuesHelp, "\n", "\n\n") + "\n\n" +
		"| key | default | values | what it does |\n|---|---|---|---|\n")
	for _, k := range config.Keys() {
		values := k.Bounds()
		if values == "" {
			values = k.Kind.String()
		}
		if k.Flag != "" && k.Flag != k.Name {
			values += "; flag: `--" + k.Flag + "`"
		}
		doc := k.Doc
		if k.Reloadable {
			doc += " A reload applies it."
		}
		fmt.Fprintf(&b, "| `%s` | `%s` | %s | %s |\n", k.Name, k.Default, cli.MarkdownCell(values), cli.MarkdownCell(doc))
	}
	return b.String()
}

// settingsDoc is docs/reference/settings.md.
func settingsDoc() string {
	return "# Topic and queue settings\n\n" + cli.GeneratedNote +
		"Write durations as `30s` or `7d`, and sizes as `64MiB`. The [glossary](../applications/concepts.md#glossary) explains the terms.\n" +
		"\n## Queue settings\n\n" +
		"Set them with `millrace queues set TOPIC QUEUE NAME=VALUE`, with `ensure_queue` in Python and `ensureQueue` in TypeScript, " +
		"or in `settings` over HTTP. In Go they are options of `Client.Queue`.\n\n" +
		settingsTable(protocol.QueueSettings) +
		"\n## Topic settings\n\n" +
		"Set them with `millrace topics set TOPIC NAME=VALUE`, with `ensure_topic` in Python and `ensureTopic` in TypeScript, " +
		"or in `settings` over HTTP. In Go they are options of `Client.EnsureTopic`. A broker's [configuration](config.md) can change the defaults.\n\n" +
		settingsTable(protocol.Settings)
}

func settingsTable(table []protocol.SettingSpec) string {
	var b strings.Builder
	b.WriteString("| setting | default | values | what it does |\n|---|---|---|---|\n")
	for _, s := range table {
		fmt.Fprintf(&b, "| `%s` | `%s` | %s | %s |\n", s.Name, manage.SettingText(&s, manage.SettingRow(&s).Initial()),
			cli.MarkdownCell(manage.SettingBounds(&s)), cli.MarkdownCell(s.Text))
	}
	return b.String()
}

// routesDoc is docs/reference/routes.md.
func routesDoc() string {
	return "# HTTP routes\n\n" + cli.GeneratedNote +
		"[Use the HTTP API](../applications/http.md) has examples and the rules that routes share, and " +
		"a broker's `/v1/openapi.json` has the full schemas of the responses.\n\n" + httpapi.Reference()
}

// metricsDoc is docs/reference/metrics.md.
func metricsDoc() string {
	return "# Metrics\n\n" + cli.GeneratedNote +
		"A broker serves these at `/metrics` on `listen.http`, in the Prometheus 0.0.4 text format, compressed on request. " +
		"[Operations](../operations/operations.md#scraping) covers scraping, the dashboard and the alerts.\n" +
		"\n" +
		"Families marked ◆ describe topics, groups or queues. By default each has one series with the total and no " +
		"such label, so 10,000 topics cost no more than one. `metrics.detail = topic`, or `?detail=topic` in a scrape, gives " +
		"individual series, and `?topic=NAME` selects one topic. A topic has all of its series or, above " +
		"`metrics.max_series`, none. The sum over a family covers all topics unless `millrace_metrics_dropped_series` is above 0.\n" +
		"\n" +
		"Counters start at 0 with the process. Totals keep the counts of deleted topics, but queue gauges (acked, dead, " +
		`expired) are removed with their queue. "STATS" is the name of the same value in the STATS response, in ` +
		"`millrace health -o json` and in `/varz`.\n" +
		"\n" +
		metrics.Document() + metricsNotTold
}

const metricsNotTold = "\n" +
	"There are no metrics per client address or name, because those are unbounded. An expired message counts as ready " +
	"until it is next in line or its queue is described.\n"
