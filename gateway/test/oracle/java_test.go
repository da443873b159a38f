//go:build clients

package oracle

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

// jdk runs Kafka's classes and those of testdata.
type jdk struct {
	java      string
	classPath string
}

// findJDK has the libraries of a profile of testdata/pom.xml.
func findJDK(t *testing.T, profile string) jdk { return jdkWith(t, ".kafka/"+profile, "kafka") }

// jdkWith has the libraries in a directory of bin/tools, which a group of .ci/tools installs.
func jdkWith(t *testing.T, dir, group string) jdk {
	java := system.Tool(t, "java")
	here, err := os.Getwd()
	require.NoError(t, err)
	jars := filepath.Join(here, repository, "bin/tools", dir)
	require.DirExists(t, jars, "run .ci/tools %s", group)
	return jdk{java, here + "/testdata/resources:" + jars + "/*"}
}

// withPrograms compiles testdata, and adds it to the class path.
func (j jdk) withPrograms(t *testing.T) jdk {
	j = j.compile(t, "testdata/*.java")
	j.classPath += ":" + filepath.Join("testdata", "connectors")
	return j
}

func (j jdk) compile(t *testing.T, pattern string) jdk {
	sources, err := filepath.Glob(pattern)
	require.NoError(t, err)
	classes := t.TempDir()
	flags := []string{"-proc:none", "-d", classes} // the class path is that of the JVM
	succeed(t, j.command("com.sun.tools.javac.Main", append(flags, sources...)...))
	j.classPath += ":" + classes
	return j
}

// command has flags that trade peak speed for a quick start.
func (j jdk) command(class string, args ...string) *exec.Cmd {
	flags := []string{"-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData", "-Xms256m", "-Xmx1g", "-XX:MetaspaceSize=128m",
		"-XX:-PrintWarnings", "-XX:+UnlockDiagnosticVMOptions", "-XX:-BytecodeVerificationRemote",
		"--enable-native-access=ALL-UNNAMED", // for the compression libraries
		"-cp", j.classPath, class}
	return exec.Command(j.java, append(flags, args...)...)
}

// start runs a class until the test ends.
func (j jdk) start(t *testing.T, class string, args ...string) *system.Process {
	p := system.Start(t, j.command(class, args...))
	logOnFailure(t, class, p.Stderr.String)
	return p
}

func logOnFailure(t *testing.T, name string, read func() string) {
	t.Cleanup(func() {
		if t.Failed() {
			log := read()
			t.Logf("%s:\n%s", name, log[max(0, len(log)-8<<10):])
		}
	})
}

// succeed returns the output of a command that must exit with status 0.
func succeed(t *testing.T, cmd *exec.Cmd) string {
	t.Helper()
	p := system.Start(t, cmd)
	require.Zero(t, p.Wait(t), "%s\n%s%s", cmd, &p.Stdout, &p.Stderr)
	return p.Stdout.String()
}

// awaitFrom waits for something that a running process must bring about.
func awaitFrom(t *testing.T, p *system.Process, what string, done func() bool) {
	t.Helper()
	system.Await(t, what, func() bool {
		require.False(t, p.Exited(), "the process exited before %s", what)
		return done()
	})
}
