//go:build soak

package powercut

import (
	"encoding/binary"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

const (
	diskSize  = 512 << 20
	blockSize = 4 << 10
	maxWrite  = 128 << 10
)

// Opcodes and sizes of the FUSE protocol, version 7.31: see linux/fuse.h.
const (
	fuseForget      = 2
	fuseGetattr     = 3
	fuseOpen        = 14
	fuseRead        = 15
	fuseWrite       = 16
	fuseRelease     = 18
	fuseFsync       = 20
	fuseInit        = 26
	fuseInterrupt   = 36
	fuseBatchForget = 42

	fuseInHeader  = 40
	fuseOutHeader = 16
	fuseWriteIn   = 40
	fuseBigWrites = 1 << 5
	fuseDirectIO  = 1
)

type block [blockSize]byte

// volatileDisk is a drive with a volatile write cache. It is one file served over FUSE, to be put under a loop
// device, which turns a cache flush into an fsync of the file. Only other processes may open that file.
type volatileDisk struct {
	path string

	mu     sync.Mutex
	stable map[int64]*block // what a power cut leaves; these blocks never change
	cache  map[int64]*block // written since the last flush
}

// mountVolatileDisk serves an empty disk until the test ends.
func mountVolatileDisk(t *testing.T) *volatileDisk {
	d := &volatileDisk{path: filepath.Join(t.TempDir(), "disk"), stable: map[int64]*block{}, cache: map[int64]*block{}}
	require.NoError(t, os.WriteFile(d.path, nil, 0o600))
	fd, err := unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC, 0)
	require.NoError(t, err, "the test needs /dev/fuse")
	require.NoError(t, unix.Mount("volatile", d.path, "fuse", 0, fmt.Sprintf("fd=%d,rootmode=%o,user_id=0,group_id=0", fd, unix.S_IFREG)))
	served := make(chan error, 1)
	go func() { served <- d.serve(fd) }()
	t.Cleanup(func() {
		require.NoError(t, unix.Unmount(d.path, unix.MNT_FORCE|unix.MNT_DETACH))
		require.NoError(t, <-served)
		require.NoError(t, unix.Close(fd))
	})
	return d
}

// serve answers the kernel's requests until the file is unmounted.
func (d *volatileDisk) serve(fd int) error {
	order := binary.NativeEndian
	in := make([]byte, maxWrite+blockSize)
	for {
		n, err := unix.Read(fd, in)
		switch err {
		case nil:
		case unix.EINTR, unix.ENOENT:
			continue
		case unix.ENODEV, unix.ECONNABORTED:
			return nil
		default:
			return err
		}
		opcode := order.Uint32(in[4:])
		if opcode == fuseForget || opcode == fuseBatchForget || opcode == fuseInterrupt {
			continue // these have no reply
		}
		body, errno := d.answer(opcode, in[fuseInHeader:n])
		out := order.AppendUint32(nil, uint32(fuseOutHeader+len(body)))
		out = order.AppendUint32(out, -uint32(errno))
		out = append(append(out, in[8:16]...), body...)
		if _, err := unix.Write(fd, out); err != nil && err != unix.ENOENT { // ENOENT: the request was aborted
			return err
		}
	}
}

func (d *volatileDisk) answer(opcode uint32, in []byte) (out []byte, errno unix.Errno) {
	order := binary.NativeEndian
	d.mu.Lock()
	defer d.mu.Unlock()
	switch opcode {
	case fuseInit: // struct fuse_init_out
		out = make([]byte, 64)
		order.PutUint32(out, 7)
		order.PutUint32(out[4:], 31)
		order.PutUint32(out[12:], fuseBigWrites)
		order.PutUint32(out[20:], maxWrite)
	case fuseGetattr: // struct fuse_attr_out: inode, size, mode, links
		out = make([]byte, 104)
		order.PutUint64(out[16:], 1)
		order.PutUint64(out[24:], diskSize)
		order.PutUint32(out[76:], unix.S_IFREG|0o600)
		order.PutUint32(out[80:], 1)
	case fuseOpen: // struct fuse_open_out
		out = make([]byte, 16)
		order.PutUint32(out[8:], fuseDirectIO)
	case fuseRead:
		out = make([]byte, order.Uint32(in[16:]))
		for pos, rest := int64(order.Uint64(in[8:])), out; len(rest) > 0; {
			n := copy(rest, d.current(pos / blockSize)[pos%blockSize:])
			pos, rest = pos+int64(n), rest[n:]
		}
	case fuseWrite:
		for pos, rest := int64(order.Uint64(in[8:])), in[fuseWriteIn:]; len(rest) > 0; {
			b := *d.current(pos / blockSize)
			n := copy(b[pos%blockSize:], rest)
			d.cache[pos/blockSize] = &b
			pos, rest = pos+int64(n), rest[n:]
		}
		out = order.AppendUint32(order.AppendUint32(nil, uint32(len(in)-fuseWriteIn)), 0)
	case fuseFsync:
		maps.Copy(d.stable, d.cache)
		clear(d.cache)
	case fuseRelease:
	default:
		errno = unix.ENOSYS
	}
	return out, errno
}

// current returns a block as a read sees it; mu is held.
func (d *volatileDisk) current(n int64) *block {
	if b := d.cache[n]; b != nil {
		return b
	}
	if b := d.stable[n]; b != nil {
		return b
	}
	return new(block)
}

// cutIf returns what a power cut leaves now, provided that when is true of a cached block and its stable
// version, which is nil if there is none. A nil when cuts in any case.
func (d *volatileDisk) cutIf(when func(cached, stable *block) bool) map[int64]*block {
	d.mu.Lock()
	defer d.mu.Unlock()
	cut := when == nil
	for n, b := range d.cache {
		cut = cut || when(b, d.stable[n])
	}
	if !cut {
		return nil
	}
	return maps.Clone(d.stable)
}

// writeImage writes blocks into a sparse file and returns its name.
func writeImage(t *testing.T, blocks map[int64]*block) string {
	f, err := os.Create(filepath.Join(t.TempDir(), "image"))
	require.NoError(t, err)
	require.NoError(t, f.Truncate(diskSize))
	for n, b := range blocks {
		if *b != (block{}) {
			_, err := f.WriteAt(b[:], n*blockSize)
			require.NoError(t, err)
		}
	}
	require.NoError(t, f.Close())
	return f.Name()
}
