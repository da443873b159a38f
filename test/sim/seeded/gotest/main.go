// Command gotest runs go test with the changes to Go's runtime that package seeded needs. It takes the arguments of
// go test:
//
//	go run ./test/sim/seeded/gotest -v ./test/sim -seed 7
//	go run ./test/sim/seeded/gotest -C gateway ./test/sim
//
// The changes are applied to temporary copies of the installed source, and reach only the test binaries, through
// -overlay. If they do not fit the installed Go, gotest says so and runs the tests with the ordinary runtime.
package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
)

func main() {
	// Ctrl-C also reaches go test. Wait for it to end, and then remove the temporary files.
	signal.Notify(make(chan os.Signal, 1), os.Interrupt)

	err := run(os.Args[1:], os.Stdout, os.Stderr)
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		os.Exit(exit.ExitCode())
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "gotest:", err)
		os.Exit(1)
	}
}

func run(args []string, stdout, stderr io.Writer) error {
	// The time zone would otherwise be an input of the tests.
	ordinary := goCommand{program: "go", env: append(os.Environ(), "TZ=UTC")}
	if len(args) >= 2 && args[0] == "-C" {
		ordinary.dir, args = args[1], args[2:]
	}
	installed, err := ordinary.installation()
	if err != nil {
		return err
	}
	temp, err := os.MkdirTemp("", "seeded")
	if err != nil {
		return err
	}
	defer os.RemoveAll(temp)

	chosen, err := ordinary.withSeededRuntime(installed, temp)
	if err != nil {
		fmt.Fprintf(stderr, "gotest: seeds do not replay with %s, so the tests use the ordinary runtime: %v\n", installed.Version, err)
		chosen = ordinary
	}
	test := chosen.command("test", args...)
	test.Stdout, test.Stderr = stdout, stderr
	return test.Run()
}

// goCommand is a way to run the go command.
type goCommand struct {
	program string
	dir     string
	env     []string
	flags   []string
}

func (g goCommand) command(verb string, args ...string) *exec.Cmd {
	cmd := exec.Command(g.program, slices.Concat([]string{verb}, g.flags, args)...)
	cmd.Dir, cmd.Env = g.dir, g.env
	return cmd
}

// installation describes the toolchain that the go command selects.
type installation struct {
	Root        string `json:"GOROOT"`
	Version     string `json:"GOVERSION"`
	ModuleCache string `json:"GOMODCACHE"`
}

func (g goCommand) installation() (installation, error) {
	cmd := g.command("env", "-json", "GOROOT", "GOVERSION", "GOMODCACHE")
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return installation{}, err
	}
	var installed installation
	err = json.Unmarshal(out, &installed)
	return installed, err
}

// withSeededRuntime returns a command that builds with the changed runtime, whose files it writes into temp.
func (g goCommand) withSeededRuntime(installed installation, temp string) (goCommand, error) {
	files, err := changedFiles(installed.Root, installed.Version)
	if err != nil {
		return g, err
	}
	// -overlay refuses paths in the module cache, where a downloaded toolchain is. A link gives it another path.
	root := installed.Root
	if strings.HasPrefix(root, installed.ModuleCache+string(filepath.Separator)) {
		root = filepath.Join(temp, "goroot")
		if err := os.Symlink(installed.Root, root); err != nil {
			return g, err
		}
		g.program = filepath.Join(root, "bin", "go")
		g.env = slices.Concat(g.env, []string{"GOROOT=" + root, "GOTOOLCHAIN=local"})
	}
	overlay, err := writeOverlay(temp, root, files)
	if err != nil {
		return g, err
	}
	g.flags = []string{"-overlay", overlay}
	if out, err := g.command("build", "testing").CombinedOutput(); err != nil {
		return g, fmt.Errorf("the changed runtime does not compile: %w\n%s", err, out)
	}
	return g, nil
}
