package proof

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

const (
	roleVariable = "TEST_PROOF_ROLE"
	root         = "../.."      // of the repository
	scratch      = "/run/proof" // in the sandbox's own tmpfs
)

var (
	binary = flag.String("binary", "", "a broker that an earlier run has built; by default it is built from this tree")
	logs   = flag.String("logs", filepath.Join(root, "bin", "proof"), "directory for the broker, the logs, and the data of failed tests")
)

// TestMain runs as three processes. The first builds the broker. The second is process 1 of new network, mount and
// process namespaces, so nothing outside can be reached, and every process, mount and rule ends with it. The third
// runs the tests. It is separate because a frozen file system must be thawed even after a panic or a timeout.
func TestMain(m *testing.M) {
	flag.Parse()
	var err error
	switch role := os.Getenv(roleVariable); {
	case role == "tests" && os.Getppid() == 1:
		os.Exit(m.Run())
	case role == "init" && os.Getpid() == 1:
		err = supervise()
	default:
		err = enterSandbox()
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "proof:", err)
		os.Exit(1)
	}
}

func self(role string, args ...string) *exec.Cmd {
	cmd := exec.Command(os.Args[0], append(os.Args[1:], args...)...)
	cmd.Env, cmd.Stdout, cmd.Stderr = append(os.Environ(), roleVariable+"="+role), os.Stdout, os.Stderr
	return cmd
}

func enterSandbox() (err error) {
	if os.Geteuid() != 0 {
		return errors.New("these tests need root")
	}
	if err := os.Setenv("PATH", os.Getenv("PATH")+":/usr/sbin:/sbin"); err != nil {
		return err
	}
	for _, program := range []string{"ip", "ss", "nft", "nsenter", "mkfs.ext4"} {
		if _, err := exec.LookPath(program); err != nil {
			return fmt.Errorf("%w; .ci/tools soak installs it", err)
		}
	}
	if *binary == "" {
		if *binary, err = buildBroker(*logs); err != nil {
			return err
		}
	}
	cmd := self("init", "-binary", *binary)
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWPID | syscall.CLONE_NEWNET, Unshareflags: syscall.CLONE_NEWNS, Setpgid: true}
	if _, err := cmd.StdinPipe(); err != nil { // closed when this process ends, for whatever reason
		return err
	}
	return cmd.Run()
}

// supervise runs the tests until they end, a signal arrives or standard input is closed.
func supervise() error {
	const setup = "mount -t proc proc /proc && mount -t tmpfs tmpfs /run && mkdir " + scratch + " && ip link set lo up"
	if out, err := exec.Command("sh", "-c", setup).CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	stop := make(chan os.Signal, 1)
	signal.Notify(stop, syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP)
	tests := self("tests")
	if err := tests.Start(); err != nil {
		return err
	}
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin) // an error ends the tests too
		stop <- syscall.SIGHUP
	}()
	go func() {
		<-stop
		_ = tests.Process.Kill() // it may have exited
		thawAll()                // in case it is blocked on a disk
	}()
	defer thawAll()
	return tests.Wait()
}

func thawAll() {
	mounts, _ := filepath.Glob(filepath.Join(scratch, "*", "mount")) // the pattern is valid
	for _, mount := range mounts {
		_ = disk{filepath.Dir(mount)}.ioctl(ioctlThaw, 0) // fails unless it is frozen
	}
}

// run runs a program that must succeed.
func run(t *testing.T, program string, args ...string) {
	t.Helper()
	out, err := exec.Command(program, args...).CombinedOutput()
	require.NoError(t, err, "%s %s\n%s", program, strings.Join(args, " "), out)
}

// disk is an ext4 file system on a loop device. Its image is a sparse file in memory.
type disk struct{ dir string }

// From linux/fs.h and linux/ext4.h.
const (
	ioctlFreeze   = 0xC0045877
	ioctlThaw     = 0xC0045878
	ioctlShutdown = 0x8004587D
	noLogFlush    = 2
	loopMajor     = 7
)

func newDisk(t *testing.T, name string) disk {
	d := disk{filepath.Join(scratch, name)}
	require.NoError(t, os.MkdirAll(d.path(""), 0o755))
	run(t, "mkfs.ext4", "-q", "-m", "0", "-b", "4096", "-J", "size=8", d.image(), "2G")
	d.mount(t)
	t.Cleanup(func() {
		require.NoError(t, unix.Unmount(d.path(""), unix.MNT_DETACH))
		require.NoError(t, os.RemoveAll(d.dir))
	})
	return d
}

func (d disk) image() string           { return filepath.Join(d.dir, "image") }
func (d disk) path(name string) string { return filepath.Join(d.dir, "mount", name) }
func (d disk) mount(t *testing.T)      { run(t, "mount", "-o", "loop,noinit_itable", d.image(), d.path("")) }

// ioctl refuses any file system that is not on a loop device, which is what the path leads to while the disk is not
// mounted.
func (d disk) ioctl(request uint, argument int) error {
	f, err := os.Open(d.path(""))
	if err != nil {
		return err
	}
	defer f.Close()
	var stat unix.Stat_t
	if err := unix.Fstat(int(f.Fd()), &stat); err != nil {
		return err
	}
	if unix.Major(stat.Dev) != loopMajor {
		return fmt.Errorf("%s is not mounted", f.Name())
	}
	return unix.IoctlSetPointerInt(int(f.Fd()), request, argument)
}

// freeze blocks every write until thaw is called.
func (d disk) freeze(t *testing.T) (thaw func()) {
	require.NoError(t, d.ioctl(ioctlFreeze, 0))
	return func() { require.NoError(t, d.ioctl(ioctlThaw, 0)) }
}

// fill allocates all free space until free is called.
func (d disk) fill(t *testing.T) (free func()) {
	f, err := os.Create(d.path("filler"))
	require.NoError(t, err)
	defer f.Close()
	for size, step := int64(0), int64(1<<30); step >= 4096; {
		if err := unix.Fallocate(int(f.Fd()), 0, size, step); err == nil {
			size += step
		} else if err != unix.EINTR {
			require.ErrorIs(t, err, unix.ENOSPC)
			step /= 2
		}
	}
	return func() {
		require.NoError(t, os.Remove(f.Name()))
		dir, err := os.Open(d.path(""))
		require.NoError(t, err)
		defer dir.Close()
		require.NoError(t, dir.Sync()) // or a power cut brings the file back
	}
}

// cutPower discards the data and the journal entries that have not reached the device. No process may use the disk.
func (d disk) cutPower(t *testing.T) {
	require.NoError(t, d.ioctl(ioctlShutdown, noLogFlush))
	await(t, "the disk to be mounted again", func() error {
		if err := unix.Unmount(d.path(""), 0); err != nil {
			return err
		}
		d.mount(t)
		// While anything still holds the file system, mount attaches the instance that was shut down.
		fd, err := unix.Open(d.path(""), unix.O_TMPFILE|unix.O_WRONLY|unix.O_CLOEXEC, 0o600)
		if err != nil {
			return err
		}
		return unix.Close(fd)
	})
}
