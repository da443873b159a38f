//go:build clients

package oracle

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

// kafkaScripts maps scripts of Kafka's distribution, which Maven Central lacks, to the classes that they start.
var kafkaScripts = map[string]struct{ profile, class string }{
	"connect-mirror-maker.sh":  {"mirrormaker", "org.apache.kafka.connect.mirror.MirrorMaker"},
	"connect-standalone.sh":    {"mirrormaker", "org.apache.kafka.connect.cli.ConnectStandalone"},
	"kafka-acls.sh":            {"kafka", "org.apache.kafka.tools.AclCommand"},
	"kafka-configs.sh":         {"kafka", "org.apache.kafka.tools.ConfigCommand"},
	"kafka-consumer-groups.sh": {"kafka", "org.apache.kafka.tools.consumer.group.ConsumerGroupCommand"},
	"kafka-get-offsets.sh":     {"kafka", "org.apache.kafka.tools.GetOffsetShell"},
}

// page runs the bash blocks of a document's chapter in one shell, in their order.
type page struct {
	t      *testing.T
	dir    string
	blocks []block // not yet run
	shell  *system.Process
	input  io.Writer
}

type block struct{ heading, script string }

// readBlocks returns the blocks in the subsections of a document's chapter.
func readBlocks(t *testing.T, document, title string) (blocks []block) {
	_, rest, found := strings.Cut(readFile(t, repository+document), "\n## "+title+"\n")
	require.True(t, found, "%s has no heading %q", document, title)
	chapter, _, _ := strings.Cut(rest, "\n## ")
	fenced := regexp.MustCompile("(?s)```bash\n(.*?)```")
	for section := range strings.SplitSeq(chapter, "\n### ") {
		heading, _, _ := strings.Cut(section, "\n")
		for _, match := range fenced.FindAllStringSubmatch(section, -1) {
			blocks = append(blocks, block{heading, match[1]})
		}
	}
	return blocks
}

// commands returns a directory with millrace and Kafka's scripts.
func commands(t *testing.T) string {
	dir := t.TempDir()
	for name, main := range kafkaScripts {
		cmd := findJDK(t, main.profile).command(main.class)
		script := fmt.Sprintf("#!/bin/sh\nexec '%s' \"$@\"\n", strings.Join(cmd.Args, "' '"))
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(script), 0o700))
	}
	broker, _ := binaries(t)
	require.NoError(t, os.Symlink(broker, filepath.Join(dir, "millrace")))
	return dir
}

func openPage(t *testing.T, document, title string, env []string) *page {
	p := &page{t: t, dir: t.TempDir(), blocks: readBlocks(t, document, title)}
	cmd := exec.Command(system.Tool(t, "bash"), "-euo", "pipefail")
	cmd.Dir = p.dir
	cmd.Env = append([]string{"PATH=" + commands(t) + ":" + os.Getenv("PATH")}, env...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	var err error
	p.input, err = cmd.StdinPipe()
	require.NoError(t, err)
	p.shell = system.Start(t, cmd)
	t.Cleanup(func() {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) // the shell and its jobs may have exited
	})
	logOnFailure(t, "the shell's output", p.shell.Stdout.String)
	logOnFailure(t, "the shell's errors", p.shell.Stderr.String)
	return p
}

// set replaces a variable's example value in the next block.
func (p *page) set(variable, value string) {
	assignment := regexp.MustCompile(`(?m)^` + variable + `=\S+`)
	require.Regexp(p.t, assignment, p.blocks[0].script)
	p.blocks[0].script = assignment.ReplaceAllLiteralString(p.blocks[0].script, variable+"='"+value+"'")
}

// follow runs the next section, and returns its output.
func (p *page) follow(heading string) (output string) {
	p.t.Helper()
	require.Equal(p.t, heading, p.blocks[0].heading)
	for len(p.blocks) > 0 && p.blocks[0].heading == heading {
		output += p.run(p.take())
	}
	p.t.Logf("%s:\n%s", heading, output)
	return output
}

// take removes the next block, and returns its script.
func (p *page) take() string {
	script := p.blocks[0].script
	p.blocks = p.blocks[1:]
	return script
}

func (p *page) run(script string) string {
	p.t.Helper()
	const end = "end of the block\n"
	before := len(p.shell.Stdout.String())
	_, err := fmt.Fprintf(p.input, "source '%s' < /dev/null\necho %s", writeFile(p.t, script), end)
	require.NoError(p.t, err)
	var output string
	awaitFrom(p.t, p.shell, "the end of\n"+script, func() (ended bool) {
		output, ended = strings.CutSuffix(p.shell.Stdout.String()[before:], end)
		return ended
	})
	return output
}

// file returns the content of a file of the shell, or nothing before it exists.
func (p *page) file(name string) string {
	text, err := os.ReadFile(filepath.Join(p.dir, name))
	if !os.IsNotExist(err) {
		require.NoError(p.t, err)
	}
	return strings.TrimSpace(string(text))
}
