package docstest

import (
	"fmt"
	"io/fs"
	"path"
	"regexp"
	"strings"
)

// Block is a fenced block of shell commands on a page in docs/operations.
type Block struct {
	// Name is the page and the anchor of the heading, as in cluster/restart-a-node. Further blocks under the same
	// heading have .2, .3 and so on appended.
	Name    string
	Page    string // such as cluster.md
	Heading string
	Script  string // of a transcript, only the commands
}

var (
	headingOrBlock = regexp.MustCompile("(?ms)^#+ ([^\n]*)$|^ *```([\\w ]*)\n(.*?)^ *```")
	notInSlug      = regexp.MustCompile(`[^\pL\pN_ -]`)
	prompted       = regexp.MustCompile(`(?m)^\$ (.*\n)`)
	// commandLine recognizes commands in a block that is not marked as shell.
	commandLine = regexp.MustCompile(`(?m)^(millrace|millrace-gateway|systemctl|runuser|sudo|ssh|curl|docker|helm|kubectl|go|make) `)
)

// anchor returns the fragment that links to a heading.
func anchor(heading string) string {
	return strings.ReplaceAll(notInSlug.ReplaceAllString(strings.ToLower(heading), ""), " ", "-")
}

// OperatorBlocks returns the shell blocks of the operators' pages, given the root of the repository.
func OperatorBlocks(repository fs.FS) ([]Block, error) {
	pages, err := fs.Glob(repository, "docs/operations/*.md")
	if err != nil {
		return nil, err
	}
	var blocks []Block
	for _, page := range pages {
		text, err := fs.ReadFile(repository, page)
		if err != nil {
			return nil, err
		}
		blocks = append(blocks, shellBlocks(path.Base(page), string(text))...)
	}
	return blocks, nil
}

func shellBlocks(page, text string) (blocks []Block) {
	var heading string
	seen := map[string]int{}
	for _, match := range headingOrBlock.FindAllStringSubmatch(text, -1) {
		if match[1] != "" {
			heading = match[1]
			continue
		}
		script := commandsOf(match[2], match[3])
		if script == "" {
			continue
		}
		name := strings.TrimSuffix(page, ".md") + "/" + anchor(heading)
		seen[name]++
		if seen[name] > 1 {
			name = fmt.Sprintf("%s.%d", name, seen[name])
		}
		blocks = append(blocks, Block{Name: name, Page: page, Heading: heading, Script: script})
	}
	return blocks
}

// commandsOf returns the commands in a fenced block, or nothing if it shows only output or configuration.
func commandsOf(label, body string) (script string) {
	for _, match := range prompted.FindAllStringSubmatch(body, -1) {
		script += match[1]
	}
	if script != "" {
		return script
	}
	language, _, _ := strings.Cut(label, " ")
	if language == "bash" || language == "sh" || language == "shell" || commandLine.MatchString(body) {
		return body
	}
	return ""
}
