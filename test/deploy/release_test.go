package deploy

import (
	"encoding/json"
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

// These tests use the default ports of the sandbox's loopback interface, so they do not run in parallel.

var version = flag.String("release", "", "test the files of this `version` that make release wrote")

const (
	dist   = "../../dist"
	native = "linux_" + runtime.GOARCH
)

// artifact returns the path of a file of the release.
func artifact(t *testing.T, suffix string) string {
	if *version == "" {
		t.Skip("run by make release-test")
	}
	return filepath.Join(dist, "millrace_"+*version+"_"+suffix)
}

// unpack returns a directory outside the checkout with the files of an archive.
func unpack(t *testing.T, archive string) string {
	dir := t.TempDir()
	if strings.HasSuffix(archive, ".zip") {
		run(t, "unzip", "-q", archive, "-d", dir)
	} else {
		run(t, "tar", "-xzf", archive, "-C", dir)
	}
	return dir
}

// serve runs a broker until the test ends, and requires that it listens at exactly these addresses.
func serve(t *testing.T, cmd *exec.Cmd, addrs ...string) {
	portFile := "ports" // in the working directory, which may be inside a container
	cmd.Args = append(cmd.Args, "--port-file", portFile)
	if cmd.SysProcAttr == nil {
		cmd.Dir, cmd.SysProcAttr = t.TempDir(), &syscall.SysProcAttr{}
	}
	p := system.Start(t, cmd)
	require.True(t, p.ReadPorts(t, filepath.Join(cmd.SysProcAttr.Chroot, cmd.Dir, portFile), &struct{}{}), "%s", &p.Stderr)
	t.Cleanup(func() { p.Stop(t) })
	var open []string
	for line := range strings.Lines(run(t, "ss", "-Hltn")) {
		open = append(open, strings.Replace(strings.Fields(line)[3], "0.0.0.0", "*", 1))
	}
	require.ElementsMatch(t, addrs, open)
}

func get(t *testing.T, url string) string { return run(t, "curl", "-fsS", url) }

// followReadme runs the README's first commands with the command line in a directory.
func followReadme(t *testing.T, programs string) {
	script := regexp.MustCompile("(?s)```sh\n(bin/millrace produce.*?)```").FindStringSubmatch(read(t, "../../README.md"))[1]
	dir := t.TempDir()
	require.NoError(t, os.Symlink(programs, filepath.Join(dir, "bin")))
	out := run(t, "env", "-C", dir, "bash", "-euo", "pipefail", "-c", script)
	for _, want := range []string{"hello/0@0", "world", "ACKED", "from curl"} {
		require.Contains(t, out, want)
	}
	require.Contains(t, get(t, "http://127.0.0.1:7680/"), "<html")
	require.Contains(t, get(t, "http://127.0.0.1:7655/healthz"), `"ok"`)
	require.Contains(t, get(t, "http://127.0.0.1:7655/metrics"), `version="`+*version+`"`)
}

func TestReleaseHasEveryPlatform(t *testing.T) {
	builtFor := func(dir, system, arch string, programs ...string) {
		for _, program := range programs {
			info := run(t, "go", "version", "-m", filepath.Join(dir, program))
			for _, want := range []string{"/cmd/" + strings.TrimSuffix(program, ".exe"), "GOOS=" + system, "GOARCH=" + arch, "CGO_ENABLED=0"} {
				require.Contains(t, info, want+"\n")
			}
		}
	}
	builtFor(unpack(t, artifact(t, "windows_amd64.zip")), "windows", "amd64", "millrace.exe")
	both := []string{"millrace", "millrace-gateway"}
	for _, arch := range []string{"amd64", "arm64"} {
		for _, system := range []string{"linux", "darwin"} {
			builtFor(unpack(t, artifact(t, system+"_"+arch+".tar.gz")), system, arch, both...)
		}
		deb, root := artifact(t, "linux_"+arch+".deb"), t.TempDir()
		require.Equal(t, arch+"\n", run(t, "dpkg-deb", "-f", deb, "Architecture"))
		run(t, "dpkg-deb", "-x", deb, root)
		builtFor(filepath.Join(root, "usr/bin"), "linux", arch, both...)
		require.Equal(t, arch+"\n", run(t, "skopeo", "inspect", "--format", "{{.Architecture}}", "docker-archive:"+artifact(t, "linux_"+arch+".image.tar")))
	}
}

func TestReleaseHasAChecksumForEachFile(t *testing.T) {
	checked := run(t, "env", "-C", filepath.Dir(artifact(t, native)), "sha256sum", "--check", "SHA256SUMS")
	files, err := os.ReadDir(dist)
	require.NoError(t, err)
	require.Equal(t, len(files)-1, strings.Count(checked, ": OK\n"), "all files but the list itself")
	for _, clientPackage := range []string{".whl", ".tgz"} {
		require.Contains(t, checked, clientPackage+": OK\n")
	}
}

var brokerPorts = []string{"127.0.0.1:7654", "127.0.0.1:7655", "127.0.0.1:7680"}

func TestReleaseArchive(t *testing.T) {
	dir := unpack(t, artifact(t, native+".tar.gz"))
	require.FileExists(t, filepath.Join(dir, "LICENSE"))
	gateway := filepath.Join(dir, "millrace-gateway")
	t.Run("broker", func(t *testing.T) {
		serve(t, exec.Command(filepath.Join(dir, "millrace"), "dev", "--data", "./data"), brokerPorts...)
		followReadme(t, dir)
		// The default address of health and metrics is now in use, which does not stop a second broker.
		second := exec.Command(gateway, "dev", "--listen", "127.0.0.1:7664", "--api", "off", "--sqs", "off")
		serve(t, second, append(brokerPorts, "127.0.0.1:7664", "127.0.0.1:9092")...)
	})
	t.Run("gateway", func(t *testing.T) {
		serve(t, exec.Command(gateway, "dev", "--data", "./data"), append(brokerPorts, "127.0.0.1:9092", "127.0.0.1:9324")...)
		followReadme(t, dir)
		require.Contains(t, run(t, "kcat", "-b", "127.0.0.1:9092", "-C", "-e", "-t", "hello"), "from curl")
	})
	t.Run("the gateway's own metrics at the port of the broker's", func(t *testing.T) {
		serve(t, exec.Command(gateway, "dev", "--http", "127.0.0.1:7655", "--sqs", "off"), append(brokerPorts, "127.0.0.1:9092")...)
	})
}

func TestReleasePackage(t *testing.T) {
	root := t.TempDir()
	run(t, "install", "-D", "/dev/null", filepath.Join(root, "var/lib/dpkg/status"))
	run(t, "dpkg", "--root="+root, "--log=/dev/null", "--force-script-chrootless,depends,unsafe-io", "--install", artifact(t, native+".deb"))
	serve(t, exec.Command(root+"/usr/bin/millrace", "server", "--config", root+"/etc/millrace/millrace.conf", "--data-dir", "data"), brokerPorts...)
	followReadme(t, root+"/usr/bin")
}

// skopeo and umoci turn the image into what a container runtime is given: a root directory and a process.
func TestReleaseImage(t *testing.T) {
	dir := t.TempDir()
	run(t, "skopeo", "copy", "docker-archive:"+artifact(t, native+".image.tar")+":millrace:"+*version, "oci:"+dir+"/oci:image")
	run(t, "umoci", "unpack", "--image", dir+"/oci:image", dir+"/bundle")
	var spec struct {
		Process struct {
			Args, Env []string
			User      syscall.Credential
		}
	}
	require.NoError(t, json.Unmarshal([]byte(read(t, dir+"/bundle/config.json")), &spec))
	process, root := spec.Process, dir+"/bundle/rootfs"
	require.EqualValues(t, 65532, process.User.Uid)
	container := func(args []string, env ...string) *exec.Cmd {
		return &exec.Cmd{Path: args[0], Args: slices.Clone(args), Env: slices.Concat(process.Env, env), Dir: "/data",
			SysProcAttr: &syscall.SysProcAttr{Chroot: root, Credential: &process.User}}
	}
	require.Zero(t, system.Start(t, container([]string{"/millrace-gateway", "--version"})).Wait(t))
	require.Equal(t, 78, system.Start(t, container(process.Args)).Wait(t), "it needs auth or listen.insecure")

	t.Run("the API is off by default", func(t *testing.T) {
		serve(t, container(process.Args, "MILLRACE_LISTEN_INSECURE=on"), "*:7654", "*:7655")
	})
	t.Run("docker run as documented", func(t *testing.T) {
		line := regexp.MustCompile(`(?m)^docker run -d(.*\\\n)*.*`).FindString(read(t, "../../docs/operations/production.md"))
		var env, published []string
		for _, m := range regexp.MustCompile(` -e (\S+)`).FindAllStringSubmatch(line, -1) {
			env = append(env, m[1])
		}
		for _, m := range regexp.MustCompile(` -p 127\.0\.0\.1:\d+(:\d+)`).FindAllStringSubmatch(line, -1) {
			published = append(published, "*"+m[1])
		}
		serve(t, container(process.Args, env...), published...)
		followReadme(t, root)
	})
}
