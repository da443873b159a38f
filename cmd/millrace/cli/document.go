package cli

import (
	"fmt"
	"strings"
)

// GeneratedNote tells readers of a generated document to edit something else.
const GeneratedNote = "<!-- Made by make generate from the tables in the code; edit those. -->\n\n"

// Document returns docs/reference/cli.md: flags, exit codes, topics and every command of a
// table that is not hidden.
func Document(table []Command, topics ...Topic) string {
	var b strings.Builder
	b.WriteString("# Command line\n\n" + GeneratedNote +
		"`millrace COMMAND [flags] [arguments]`. Flags may appear anywhere before `--`. Data goes to standard output, and notices and " +
		"progress to standard error. With `-o json` every command prints one JSON object per line, and errors go to standard " +
		"error as `{\"error\":\"…\",\"code\":\"UNKNOWN_TOPIC\",\"exit\":3}`.\n" +
		"\n" +
		"`millrace subs` is an alias of `millrace queues`. You can write `list` for `ls`, `describe` for `show`, and " +
		"`delete` or `remove` for `rm`.\n\n" +
		"A flag that is marked repeatable collects its values. Any other flag is refused if it is given with different " +
		"values. An empty value is refused, unless the flag's description gives it a meaning. So is a flag that is followed " +
		"by another flag in place of its value; if that is the value, join them, as in `--key=-n`.\n\n")
	b.WriteString("## Flags of every command\n\n")
	writeFlagTable(&b, globalFacts())
	b.WriteString("## Flags of commands that connect to a broker\n\nOther commands refuse them.\n\n")
	writeFlagTable(&b, brokerFacts())
	b.WriteString("Sizes are written `4096`, `64KiB`, `1GB` (a letter alone is binary: `64k` = `64KiB`), numbers `1000`, `1_000_000`, `1M` " +
		"(powers of ten), durations `250ms`, `30s`, `1h30m`, `7d`. In a flag that takes a `FILE` or `DIR`, a leading `~` is the " +
		"home directory, unless the literal path exists.\n\n")
	b.WriteString("## Exit codes\n\n| code | meaning |\n|---|---|\n")
	for _, e := range exitCodes {
		fmt.Fprintf(&b, "| %d | %s |\n", e.code, e.meaning)
	}
	for _, t := range topics {
		fmt.Fprintf(&b, "\n## millrace help %s\n\n%s.\n\n%s\n", t.Name, t.Summary, MarkdownText(t.Text))
	}
	b.WriteString("\n## Commands\n\n| command | what it does |\n|---|---|\n")
	for _, cmd := range documented(table) {
		fmt.Fprintf(&b, "| [`%s`](#%s) | %s |\n", cmd.Name, strings.ReplaceAll("millrace "+cmd.Name, " ", "-"), MarkdownCell(cmd.Summary))
	}
	b.WriteString("\n")
	for _, cmd := range documented(table) {
		facts := factsOf(cmd)
		fmt.Fprintf(&b, "### millrace %s\n\n%s.\n\n```\n%s\n```\n\n", facts.Command, facts.Summary, facts.Usage)
		if len(facts.Examples) > 0 {
			fmt.Fprintf(&b, "```bash\n%s```\n\n", exampleLines(facts.Examples))
		}
		if len(facts.Flags) > 0 {
			writeFlagTable(&b, facts.Flags)
		}
		if facts.Settings {
			b.WriteString("Every key of [config.md](config.md) is a flag, too: `--storage.data_dir DIR`.\n\n")
		}
		markdownSections(&b, facts.Help)
	}
	return strings.TrimRight(b.String(), "\n") + "\n"
}

func writeFlagTable(b *strings.Builder, flags []flagFacts) {
	b.WriteString("| flag | what it does |\n|---|---|\n")
	for _, f := range flags {
		fmt.Fprintf(b, "| `%s` | %s |\n", strings.ReplaceAll(f.names(), "|", `\|`), MarkdownCell(f.explanation()))
	}
	b.WriteString("\n")
}

// MarkdownText makes a paragraph of each line.
func MarkdownText(text string) string {
	return strings.ReplaceAll(strings.NewReplacer("*", `\*`, "<", "&lt;", "\\", `\\`).Replace(text), "\n", "\n\n")
}

// MarkdownCell keeps text from ending a table cell or being read as markup.
func MarkdownCell(text string) string {
	return strings.NewReplacer("|", `\|`, "*", `\*`, "<", "&lt;", "\n", " ").Replace(text)
}
