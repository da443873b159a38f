package deploy

import (
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

// TestMain runs the tests in new network, mount and process namespaces. Their addresses and fixed ports exist only
// there, nothing outside can be reached, and every process and mount ends with them.
func TestMain(m *testing.M) {
	const variable = "TEST_SANDBOXED"
	if os.Getenv(variable) != "" && os.Getpid() == 1 {
		os.Exit(m.Run())
	}
	unshare, err := exec.LookPath("unshare")
	if err == nil && os.Geteuid() != 0 {
		err = syscall.EPERM
	}
	if err == nil {
		const setup = `mount -t tmpfs tmpfs /run && ip link set lo up && exec "$@"`
		args := []string{"unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc", "sh", "-c", setup, "sh"}
		err = syscall.Exec(unshare, append(args, os.Args...), append(os.Environ(), variable+"=1", "PATH="+os.Getenv("PATH")+":/usr/sbin:/sbin"))
	}
	fmt.Fprintln(os.Stderr, "these tests need root, unshare and ip:", err)
	os.Exit(1)
}

// run returns the standard output of a program that must succeed.
func run(t *testing.T, program string, args ...string) string {
	t.Helper()
	p := system.Start(t, exec.Command(system.Tool(t, program), args...))
	require.Zero(t, p.Wait(t), "%s %s\n%s%s", program, args, &p.Stdout, &p.Stderr)
	return p.Stdout.String()
}

// network is a bridge, and the /etc/hosts of its containers.
type network struct {
	t       *testing.T
	number  int32
	hosts   string
	entries map[string]string // addresses by name
	last    int               // the host part of the newest address
}

var networks atomic.Int32

func newNetwork(t *testing.T) *network {
	n := &network{t: t, number: networks.Add(1), hosts: filepath.Join(t.TempDir(), "hosts"), entries: map[string]string{"localhost": "127.0.0.1"}, last: 1}
	run(t, "ip", "link", "add", n.bridge(), "up", "type", "bridge")
	run(t, "ip", "address", "add", fmt.Sprintf("10.%d.0.1/24", n.number), "dev", n.bridge())
	return n
}

func (n *network) bridge() string { return fmt.Sprint("br", n.number) }

// attach gives a container a new network namespace with an address that was never used.
func (n *network) attach(c *container) {
	n.last++
	c.netns, c.addr = fmt.Sprintf("n%d-%d", n.number, n.last), fmt.Sprintf("10.%d.0.%d", n.number, n.last)
	run(n.t, "sh", "-ec", `ip netns add $1; ip link add $1 up master $2 type veth peer name eth0 netns $1
		ip -n $1 address add $3/24 dev eth0; ip -n $1 link set eth0 up; ip -n $1 link set lo up`, "sh", c.netns, n.bridge(), c.addr)
	n.entries[c.name] = c.addr
	n.publish()
}

// detach removes a container's name and link, so that packets to its address get no answer.
func (n *network) detach(c *container) {
	run(n.t, "ip", "link", "delete", c.netns)
	delete(n.entries, c.name)
	n.publish()
}

// publish overwrites the file in place and at a fixed size, because running brokers have it mounted and may be reading it.
func (n *network) publish() {
	var text strings.Builder
	for _, name := range slices.Sorted(maps.Keys(n.entries)) {
		fmt.Fprintln(&text, n.entries[name], name)
	}
	f, err := os.OpenFile(n.hosts, os.O_WRONLY|os.O_CREATE, 0o644)
	require.NoError(n.t, err)
	_, err = fmt.Fprintf(f, "%-2048s\n", text.String())
	require.NoError(n.t, err)
	require.NoError(n.t, f.Chmod(0o644))
	require.NoError(n.t, f.Close())
}

// container is a process whose read-only root holds nothing but its program, /proc, /etc/hosts and its mounts.
type container struct {
	name     string // in DNS
	hostname string
	command  []string // the first is where the binary is mounted
	env      []string
	user     string // uid:gid
	mounts   []mount
	data     string // the source of the writable mount

	netns, addr string
	*system.Process
}

type mount struct {
	source, target string
	writable       bool
}

// launch starts a command in a container that is attached.
func (n *network) launch(c *container, command ...string) *system.Process {
	t, root := n.t, n.t.TempDir()
	quote := func(words ...string) (line string) {
		for _, w := range words {
			line += " '" + strings.ReplaceAll(w, "'", `'\''`) + "'"
		}
		return line + "\n"
	}
	script := "umask 022\n" + quote("hostname", c.hostname) + quote("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", root)
	binary := system.Binary(t)
	if command[0] == "/millrace-gateway" {
		binary = system.Gateway(t)
	}
	for _, m := range append([]mount{{source: binary, target: command[0]}, {source: n.hosts, target: "/etc/hosts"}, {source: "/proc", target: "/proc"}}, c.mounts...) {
		info, err := os.Stat(m.source)
		require.NoError(t, err)
		if info.IsDir() {
			script += quote("mkdir", "-p", root+m.target)
		} else {
			script += quote("install", "-D", "/dev/null", root+m.target)
		}
		script += quote("mount", "-o", map[bool]string{true: "bind", false: "bind,ro"}[m.writable], m.source, root+m.target)
	}
	script += quote("mount", "-o", "remount,bind,ro", root)
	script += "exec" + quote(slices.Concat([]string{"env", "-i"}, c.env, []string{system.Tool(t, "chroot"), "--userspec=" + c.user, "--groups=", root}, command)...)
	return system.Start(t, exec.Command("nsenter", "--net=/run/netns/"+c.netns, "unshare", "--mount", "--uts", "sh", "-ec", script))
}

// directory returns a new directory with an owner, a group and a mode.
func directory(t *testing.T, uid, gid int, mode os.FileMode) string {
	dir := t.TempDir()
	require.NoError(t, os.Chown(dir, uid, gid))
	require.NoError(t, os.Chmod(dir, mode))
	return dir
}

// files returns a directory of files that belong to root and a group.
func files(t *testing.T, gid int, mode os.FileMode, contents map[string]string) string {
	dir := directory(t, 0, gid, 0o755)
	for name, text := range contents {
		path := filepath.Join(dir, name)
		require.NoError(t, os.WriteFile(path, []byte(text), mode))
		require.NoError(t, os.Chown(path, 0, gid))
		require.NoError(t, os.Chmod(path, mode))
	}
	return dir
}

func read(t *testing.T, name string) string {
	text, err := os.ReadFile(name)
	require.NoError(t, err)
	return string(text)
}

// image is what the last stage of the Dockerfile sets.
type image struct {
	entrypoint, cmd, env []string
	uid, gid             int
}

func readImage(t *testing.T) (im image) {
	_, stage, _ := strings.Cut(read(t, "../../deploy/docker/Dockerfile"), "FROM scratch\n")
	for line := range strings.Lines(stage) {
		switch instruction, rest, _ := strings.Cut(strings.TrimSpace(line), " "); instruction {
		case "ENV":
			im.env = append(im.env, rest)
		case "ENTRYPOINT":
			decode(t, rest, &im.entrypoint)
		case "CMD":
			decode(t, rest, &im.cmd)
		case "USER":
			_, err := fmt.Sscanf(rest, "%d:%d", &im.uid, &im.gid)
			require.NoError(t, err)
		}
	}
	return im
}

func owner(uid, gid int) string { return strconv.Itoa(uid) + ":" + strconv.Itoa(gid) }
