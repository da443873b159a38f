package main

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
)

const (
	readmePage     = "README.md"
	benchmarksPage = "docs/operations/benchmarks.md"
	chartFile      = "docs/images/latency.svg"
)

// printReport prints the saved results of tables, and then all of their targets.
func printReport(out io.Writer, dir string, tables []table) error {
	var all report
	for _, t := range tables {
		rows, err := readReport(dir, t)
		if err != nil {
			return err
		}
		text := fmt.Sprintf("Not measured yet: run `make benchmarks ROWS=%s`.\n", t.name)
		if len(rows) > 0 {
			text = rows.origin() + "\n" + rows.table()
		}
		fmt.Fprintf(out, "## %s\n\n%s\n", t.name, text)
		all = append(all, rows...)
	}
	_, err := fmt.Fprint(out, all.targets())
	return err
}

// writePages rewrites the published tables and the chart in the repository at root, from the results in dir. It changes
// nothing unless those are fit to publish.
func writePages(root, dir string) error {
	tables, err := readPublished(dir)
	if err != nil {
		return err
	}
	var all report
	var readmeChart string
	for _, t := range tables {
		rows := t.measured
		var text string
		if len(rows) > 0 {
			text = t.intro + rows.table()
		}
		if chart := rows.latencyChart(); chart != "" {
			if err := replaceFile(filepath.Join(root, chartFile), []byte(chart)); err != nil {
				return err
			}
			text = chartLink("../"+strings.TrimPrefix(chartFile, "docs/")) + text
			readmeChart = chartLink(chartFile)
		}
		if err := writeBlock(filepath.Join(root, benchmarksPage), t.name, text); err != nil {
			return err
		}
		all = append(all, rows...)
	}
	if err := writeBlock(filepath.Join(root, benchmarksPage), "method", all.method()); err != nil {
		return err
	}
	readme := filepath.Join(root, readmePage)
	if err := writeBlock(readme, "million", all.opening()); err != nil {
		return err
	}
	return writeBlock(readme, "speed", readmeChart+all.summary())
}

func chartLink(path string) string { return "![" + chartTitle + "](" + path + ")\n\n" }

// writeBlock replaces the text between the markers of a generated block.
func writeBlock(file, name, block string) error {
	text, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	begin, end := "<!-- "+name+": generated -->\n", "<!-- "+name+": end -->\n"
	before, rest, opened := strings.Cut(string(text), begin)
	_, after, closed := strings.Cut(rest, end)
	if !opened || !closed {
		return fmt.Errorf("%s has no markers for the table: %s … %s", file, strings.TrimSpace(begin), strings.TrimSpace(end))
	}
	return replaceFile(file, []byte(before+begin+block+"\n"+end+after))
}
