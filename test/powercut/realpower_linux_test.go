//go:build soak

package powercut

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

// namespaceVariable is set in the process that has a mount namespace of its own.
const namespaceVariable = "MILLRACE_TEST_MOUNT_NAMESPACE"

// TestPowerCutOnRealFileSystems runs the binary on XFS and ext4 over a drive with a volatile write cache. It cuts the
// power as soon as an acknowledged message is in that cache only, or else after the last round.
//
// It needs root, /dev/fuse, loop devices, mount, mkfs.xfs and mkfs.ext4, and fails without them.
func TestPowerCutOnRealFileSystems(t *testing.T) {
	if os.Getenv(namespaceVariable) == "" { // so that no mount outlives the test
		require.Zero(t, os.Geteuid(), "the test needs root")
		child := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$", "-test.v")
		child.Env = append(os.Environ(), namespaceVariable+"=1")
		child.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS}
		out, err := child.CombinedOutput()
		t.Logf("%s", out)
		require.NoError(t, err)
		return
	}
	t.Run("xfs", func(t *testing.T) { cutPowerUnder(t, "loop,nouuid", "mkfs.xfs", "-q", "-K") })
	t.Run("ext4", func(t *testing.T) {
		cutPowerUnder(t, "loop", "mkfs.ext4", "-q", "-b", "4096", "-E", "nodiscard,lazy_itable_init=0")
	})
}

func command(t *testing.T, name string, args ...string) string {
	out, err := exec.Command(name, args...).CombinedOutput()
	require.NoError(t, err, "%s %v: %s", name, args, out)
	return string(bytes.TrimSpace(out))
}

// startOn mounts a device and starts a broker on it.
func startOn(t *testing.T, mount ...string) *program {
	dir := t.TempDir()
	command(t, "mount", append(mount, dir)...)
	t.Cleanup(func() { command(t, "umount", dir) })
	p := inShell(t)
	p.data = filepath.Join(dir, "data")
	p.start("")
	return p
}

// cutPowerUnder makes a file system with mkfs and flags, and mounts what the power cut leaves with options.
func cutPowerUnder(t *testing.T, options, mkfs string, flags ...string) {
	const partitions, rounds = 200, 300
	value := func(partition uint32, round uint64) []byte {
		return fmt.Appendf(nil, "<%d of partition %d>", round, partition)
	}
	disk := mountVolatileDisk(t)
	device := command(t, "losetup", "--find", "--show", disk.path)
	t.Cleanup(func() { command(t, "losetup", "--detach", device) })
	command(t, mkfs, append(flags, device)...)
	p := startOn(t, device)
	c := p.client()
	_, err := c.CreateTopic(t.Context(), "t", partitionCount(partitions), false)
	require.NoError(t, err)
	producer, err := c.NewProducer()
	require.NoError(t, err)

	var left map[int64]*block
	var acked, found [partitions]uint64
	for round := uint64(0); round < rounds && left == nil; round++ {
		results := make(chan error, partitions)
		for n := range uint32(partitions) {
			v := value(n, round)
			unflushed := func(cached, stable *block) bool {
				return bytes.Contains(cached[:], v) && (stable == nil || !bytes.Contains(stable[:], v))
			}
			require.NoError(t, producer.Async(client.Message{Topic: "t", Partition: client.Partition(n), Value: v}, func(_ client.Ack, err error) {
				if err == nil && left == nil { // callbacks run one at a time
					acked[n]++
					left = disk.cutIf(unflushed)
				}
				results <- err
			}))
		}
		for range partitions {
			require.NoError(t, <-results)
		}
	}
	if left == nil {
		left = disk.cutIf(nil)
	}
	require.NoError(t, c.Close())
	p.kill()

	c = startOn(t, "-o", options, writeImage(t, left)).client()
	defer func() { require.NoError(t, c.Close()) }()
	for r, err := range c.Read(t.Context(), "t", client.From(protocol.Start), client.Until(protocol.End)) {
		require.NoError(t, err)
		require.Equal(t, value(r.Partition, r.Offset), r.Value)
		found[r.Partition]++
	}
	for n := range partitions {
		require.GreaterOrEqual(t, found[n], acked[n], "acknowledged messages of partition %d are missing after the power cut", n)
	}
}
