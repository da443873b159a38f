//go:build clients

package docstest

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

// toolsPython returns the interpreter of .ci/tools, which has httptools and the build backend.
func toolsPython(t *testing.T) string {
	return system.Tool(t, absolutePath(t, "bin/tools/.python/bin/python3"))
}

func TestManualTutorialInPython(t *testing.T) {
	t.Parallel()
	r := newReader(t)
	r.follow(strings.Replace(tutorialIn(t, "Python"), "python3 -m venv", "'"+toolsPython(t)+"' -m venv", 1))
}

func TestManualTutorialInJavaScript(t *testing.T) {
	t.Parallel()
	system.Tool(t, "npm")
	r := newReader(t)
	// The build writes into the package's directory, so it gets a copy.
	r.run(`tar -c -C millrace/client --exclude node_modules --exclude dist typescript | tar -x
export npm_config_prefer_offline=true npm_config_audit=false npm_config_update_notifier=false`)
	r.follow(strings.ReplaceAll(tutorialIn(t, "JavaScript"), "../millrace/client/", "../"))
}

// runExample runs a program against a new broker, beside its workers. Each command is a program and its arguments.
// It returns what the program printed.
func runExample(t *testing.T, env, program []string, workers ...[]string) string {
	t.Helper()
	dir := t.TempDir()
	build(t, filepath.Join(dir, "bin", "millrace"))
	at := startBroker(t, dir, "--api", "127.0.0.1:0")
	start := func(command []string) *system.Process {
		cmd := exec.Command(command[0], command[1:]...)
		cmd.Dir = dir
		cmd.Env = append([]string{"MILLRACE_ADDR=" + at.Client, "MILLRACE_URL=http://" + at.API, "PATH=" + dir + "/bin"}, env...)
		return system.Start(t, cmd)
	}
	for _, worker := range workers {
		defer start(worker).Stop(t)
	}
	p := start(program)
	require.Zero(t, p.Wait(t), "%s", &p.Stderr)
	return p.Stdout.String()
}

var commentedPrint = regexp.MustCompile(`(?m)^\s*(?:print\(.*  #|console\.log\(.* //|fmt\.Print.* //) (.*\n)`)

// expectedOutput joins the comments that follow the print statements of a program.
func expectedOutput(program string) string {
	var want strings.Builder
	for _, m := range commentedPrint.FindAllStringSubmatch(program, -1) {
		want.WriteString(m[1])
	}
	return want.String()
}

// TestManualPythonExamples runs the python blocks of each page as one program, beside the page's workers.
func TestManualPythonExamples(t *testing.T) {
	t.Parallel()
	python := toolsPython(t)
	source := absolutePath(t, "client/python")
	for name, text := range documents(t) {
		program := strings.Join(blocks(text, "python"), "\n")
		if program == "" || name == tutorial {
			continue
		}
		t.Run(name, func(t *testing.T) {
			var workers [][]string
			for _, worker := range blocks(text, "python worker") {
				workers = append(workers, []string{python, "-B", "-c", worker})
			}
			out := runExample(t, []string{"PYTHONPATH=" + source}, []string{python, "-B", "-c", program}, workers...)
			require.Equal(t, expectedOutput(program), out)
		})
	}
}

func TestManualJobsInTypeScript(t *testing.T) {
	t.Parallel()
	page := documents(t)["docs/applications/jobs.md"]
	runTypeScript(t, strings.Join(blocks(page, "ts"), "\n"), blocks(page, "ts worker")...)
}

func TestManualFlowsInTypeScript(t *testing.T) {
	t.Parallel()
	page := documents(t)["docs/applications/flows.md"]
	runTypeScript(t, strings.Join(blocks(page, "ts"), "\n"), strings.Join(blocks(page, "ts worker"), "\n"))
}

const events = "docs/applications/events.md"

func TestManualEventsInTypeScript(t *testing.T) {
	t.Parallel()
	page := documents(t)[events]
	runTypeScript(t, strings.Join(blocks(page, "ts"), "\n"), blocks(page, "ts worker")...)
}

func TestManualTraceLeadsFromPythonToTypeScript(t *testing.T) {
	t.Parallel()
	python := system.Tool(t, absolutePath(t, "bin/tools/.django/bin/python3")) // it has OpenTelemetry
	source := absolutePath(t, "client/python")
	page := documents(t)[events]
	workers := compileTypeScript(t, blocks(page, "ts traced"))
	program := []string{python, "-B", "-c", blocks(page, "python traced")[0]}
	env := []string{"PYTHONPATH=" + source}
	require.Equal(t, "True\n", runExample(t, env, program, workers...))
}

// runTypeScript compiles a program and its workers, runs them, and checks the output.
func runTypeScript(t *testing.T, program string, workers ...string) {
	require.NotEmpty(t, expectedOutput(program))
	commands := compileTypeScript(t, append([]string{program}, workers...))
	require.Equal(t, expectedOutput(program), runExample(t, nil, commands[0], commands[1:]...))
}

// compileTypeScript returns the command that runs each program.
func compileTypeScript(t *testing.T, programs []string) (commands [][]string) {
	return compileTypeScriptWith(t, "client/typescript", programs)
}

// compileTypeScriptWith prefers the libraries that are installed in a directory of the repository to the client's.
func compileTypeScriptWith(t *testing.T, libraries string, programs []string) (commands [][]string) {
	node := system.Tool(t, "node")
	source := absolutePath(t, "client/typescript")

	// A package can import itself by its name, so the client is compiled with the programs and need not be installed.
	const manifest = `{"name": "millrace-client", "type": "module", "exports": {".": "./src/index.js", "./tracing": "./src/tracing.js"}}`
	dir := t.TempDir()
	require.NoError(t, os.WriteFile(dir+"/package.json", []byte(manifest), 0o600))
	require.NoError(t, os.CopyFS(dir+"/src", os.DirFS(source+"/src")))
	require.NoError(t, os.Symlink(source+"/node_modules", dir+"/node_modules"))
	require.NoError(t, os.Mkdir(dir+"/programs", 0o700))
	require.NoError(t, os.Symlink(absolutePath(t, libraries+"/node_modules"), dir+"/programs/node_modules"))

	compile := exec.Command(system.Tool(t, source+"/node_modules/.bin/tsc"), "--strict", "--skipLibCheck",
		"--module", "nodenext", "--lib", "esnext", "--types", "node")
	compile.Dir = dir
	for i, program := range programs {
		name := fmt.Sprint(dir, "/programs/program", i)
		require.NoError(t, os.WriteFile(name+".ts", []byte(program), 0o600))
		compile.Args = append(compile.Args, name+".ts")
		commands = append(commands, []string{node, name + ".js"})
	}
	report, err := compile.CombinedOutput()
	require.NoError(t, err, "%s", report)
	return commands
}

// goPackages are the packages that the Go blocks may use without an import. Each has the module that provides it, unless
// the main module does.
var goPackages = []struct{ path, module string }{
	{path: "context"}, {path: "database/sql"}, {path: "encoding/json"}, {path: "errors"}, {path: "fmt"}, {path: "log"},
	{path: "os"}, {path: "strconv"}, {path: "strings"}, {path: "sync"}, {path: "time"},
	{path: "github.com/millrace-mq/millrace/client"},
	{path: "github.com/millrace-mq/millrace/protocol"},
	{path: "github.com/millrace-mq/millrace/client/tracing", module: "client/tracing"},
	{path: "github.com/twmb/franz-go/pkg/kgo", module: "gateway"},
	{path: "github.com/aws/aws-sdk-go-v2/service/sqs", module: "gateway"},
}

// goFrame is the program around the declarations and the steps of a page.
const goFrame = `
%s

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
%s
}
`

// compileGoPage builds a program from declarations and the statements of main. It adds the imports.
func compileGoPage(t *testing.T, declarations, steps string) string {
	body := fmt.Sprintf(goFrame, declarations, steps)
	code := regexp.MustCompile(`(?m)(^|\s)// .*`).ReplaceAllString(body, "")
	head, module := "package main\n", "."
	for _, p := range goPackages {
		if regexp.MustCompile(`\b` + path.Base(p.path) + `\.[A-Z]`).MatchString(code) {
			head += fmt.Sprintf("import %q\n", p.path)
			module = cmp.Or(p.module, module)
		}
	}
	binary := filepath.Join(t.TempDir(), "program")
	require.NoError(t, os.WriteFile(binary+".go", []byte(head+body), 0o600))
	report, err := exec.Command("go", "-C", absolutePath(t, module), "build", "-o", binary, binary+".go").CombinedOutput()
	require.NoError(t, err, "%s", report)
	return binary
}

// TestManualGoExamples runs the "go steps" of each page as one program, with the page's "go func" blocks.
func TestManualGoExamples(t *testing.T) {
	t.Parallel()
	for name, text := range documents(t) {
		declarations := strings.Join(blocks(text, "go func"), "\n")
		steps := strings.Join(blocks(text, "go steps"), "\n")
		if declarations+steps == "" {
			continue
		}
		t.Run(name, func(t *testing.T) {
			binary := compileGoPage(t, declarations, steps)
			if steps != "" {
				require.Equal(t, expectedOutput(steps), runExample(t, nil, []string{binary}))
			}
		})
	}
}
