package main

import (
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

// maxHelpParagraph is the most characters in a paragraph of help, and before the first heading. It is about five lines.
const maxHelpParagraph = 500

func TestEveryHelpBeginsWithPurposeUsageExamplesAndFlags(t *testing.T) {
	layout := regexp.MustCompile(`^.+\.\n\nusage: millrace .+\n\nexamples:\n(  .+\n)+` +
		`(\nflags.*:\n(  .+\n)+(\nEvery configuration key .+\n)?)+` +
		`(\n[A-Z].*:(\n(  .+\n)+)+)*$`)
	for _, cmd := range commands {
		if !cmd.Hidden {
			text := runLine(commands, nil, append(strings.Fields(cmd.Name), "--help")...).stdout
			assert.True(t, layout.MatchString(text), "%s needs a summary, examples, and text below each heading:\n%s", cmd.Name, text)
		}
	}
}

func TestEveryHelpHasHeadingsAndShortParagraphs(t *testing.T) {
	for _, cmd := range commands {
		withoutHeading, _, _ := strings.Cut("\n"+cmd.Help, "\n# ")
		assert.LessOrEqual(t, len(withoutHeading), maxHelpParagraph, `%s: divide Help with lines such as "# Exit codes"`, cmd.Name)
		for paragraph := range strings.Lines(cmd.Help) {
			assert.LessOrEqual(t, len(paragraph), maxHelpParagraph, "%s: split the paragraph %.40q", cmd.Name, paragraph)
		}
	}
}

// JSON fields, flags and settings keep the words subscription and lane. The wire protocol also has subscriptions that
// are not queues, which nc and conns show.
func TestEveryHelpSaysQueueAndPriority(t *testing.T) {
	olderName := regexp.MustCompile(`(?i)\s(subscription|lane)s?[\s.,:;']`)
	for _, cmd := range commands {
		words := strings.Fields(cmd.Name)
		if words[0] != "nc" && words[0] != "conns" {
			text := runLine(commands, nil, append(words, "--help")...).stdout
			assert.Empty(t, olderName.FindString(text), "%s: say queue or priority", cmd.Name)
		}
	}
}
