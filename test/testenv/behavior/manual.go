package behavior

import (
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const (
	manualPage    = "docs/applications/interfaces.md"
	manualHeading = "## What each can do"
)

// manualRows are the rows of the manual's table, with the features that a "yes" promises.
var manualRows = map[string][]Feature{
	"jobs, dead letters, rate limits":         {Queues, SharedRate},
	"recording a handler's error":             {Reasons},
	"choosing the delay of one retry":         {RetryDelay},
	"priorities and times to live":            {Priorities, TTLs},
	"delays":                                  {Delays},
	"snooze, status and results":              {Snoozing, Statuses},
	"cancelling a job":                        {Cancelling, JobControl},
	"message IDs, which report duplicates":    {IDs},
	"several jobs in one handler":             {Sets},
	"replaying a stream":                      {Streams},
	"flows: returning chains and batches":     {Flows},
	"filters: publishing events with headers": {Filters},
	"filters: taking only some events":        {Filters, Matching},

	"topic settings, pausing and redriving a queue, managing schedules": {Administering},
	"learning that a request has no worker":                             {Administering},
}

// checkManual requires that the interface's column says "yes" in exactly the rows whose cases it runs.
func (in Interface) checkManual(t *testing.T) {
	table := readManualTable(t)
	column := slices.Index(table[0], in.Column)
	require.Positive(t, column, "%s has no column %q", manualPage, in.Column)
	var names []string
	for _, row := range table[1:] {
		name, cell := row[0], row[column]
		names = append(names, name)
		supported := !slices.ContainsFunc(manualRows[name], in.lacks)
		require.Equal(t, supported, strings.HasPrefix(cell, "yes"), "%s says %q about %q", manualPage, cell, name)
	}
	require.ElementsMatch(t, slices.Collect(maps.Keys(manualRows)), names)
}

func (in Interface) lacks(f Feature) bool {
	if f == Flows {
		return !in.Flows
	}
	if f == Sets && !in.Handlers {
		return true
	}
	if f == Administering {
		_, implemented := in.Driver.(Administrator)
		return !implemented
	}
	return in.Lacks[f] != ""
}

var markdownLink = regexp.MustCompile(`\[(.*?)\]\(.*?\)`)

// readManualTable returns the text of the table's cells, beginning with the headings.
func readManualTable(t *testing.T) (table [][]string) {
	_, section, _ := strings.Cut(readManualPage(t), manualHeading)
	section, _, _ = strings.Cut(section, "\n#")
	for line := range strings.Lines(markdownLink.ReplaceAllString(section, "$1")) {
		if strings.HasPrefix(line, "| ") {
			table = append(table, strings.Split(strings.Trim(line, "| \n"), " | "))
		}
	}
	require.NotEmpty(t, table, "%s has no table under %q", manualPage, manualHeading)
	return table
}

// readManualPage searches upward, because packages at different depths run the suite.
func readManualPage(t *testing.T) string {
	dir, err := os.Getwd()
	require.NoError(t, err)
	for {
		page, err := os.ReadFile(filepath.Join(dir, manualPage))
		if err == nil {
			return string(page)
		}
		parent := filepath.Dir(dir)
		require.NotEqual(t, dir, parent, "cannot find %s", manualPage)
		dir = parent
	}
}
