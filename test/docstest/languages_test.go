package docstest

import (
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

// aboutPython lists the guides, and the sections of other guides, whose subject exists only in Python.
var aboutPython = []string{
	"tasks.md",
	"flows.md: With tasks", "flows.md: With Django",
	"outbox.md: Tasks and Django",
	"sqs.md: Frameworks",
	"http.md: Test with a broker", // go.md has the section for Go
}

func TestGuidesShowGoWhereverTheyShowPython(t *testing.T) {
	for name, text := range documents(t) {
		dir, page := path.Split(name)
		if dir != "docs/applications/" || slices.Contains(aboutPython, page) {
			continue
		}
		for section := range strings.SplitSeq(text, "\n## ") {
			title, _, _ := strings.Cut(section, "\n")
			place := page + ": " + title
			needsGo := strings.Contains(section, "```python") && !slices.Contains(aboutPython, place)
			if needsGo {
				assert.True(t, strings.Contains(section, "```go"), "%s has Python but no Go", place)
			}
		}
	}
}
