package powercut

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

// TestFullDiskIsOutlivedByTheProgram fills a small file system under the program. It refuses and goes on, reads
// meanwhile, takes messages again when there is room, and loses nothing when it is killed while the disk is full.
//
// Reported elsewhere (prometheus#7245): data deleted after a full disk.
func TestFullDiskIsOutlivedByTheProgram(t *testing.T) {
	needs(t, "unshare", "-Urm", "mount", "-t", "tmpfs", "none", os.TempDir())
	p := inShell(t, "unshare", "-Urm")
	small := filepath.Join(p.dir, "small")
	p.data = filepath.Join(small, "data")
	p.do(fmt.Sprintf("mkdir %s; mount -t tmpfs -o size=48m none %s; head -c 20000000 /dev/zero > %s/filler", small, small, small))
	p.start("")
	errs := p.publish(90, 400<<10)
	require.Greater(t, len(errs), 5, "the disk was to be full")
	require.Greater(t, len(p.acked), 5)
	for _, err := range errs {
		require.ErrorIs(t, err, protocol.NoSpace)
	}
	p.check()
	p.do("rm " + filepath.Join(small, "filler"))
	require.Eventually(t, func() bool { return len(p.publish(1, 400<<10)) == 0 }, patience, look, "room is noticed without a restart")
	p.check()
	require.NotEmpty(t, p.publish(90, 400<<10), "full again")
	p.do(fmt.Sprintf("head -c 48000000 /dev/zero > %s/filler", small)) // what was kept for control records goes, too
	require.Len(t, p.publish(3, 400<<10), 3)
	p.kill()
	p.start("")
	p.check()
	require.NotEmpty(t, p.publish(1, 400<<10), "full still")
	p.kill()
	p.do(fmt.Sprintf("rm %s/LOCK %s/RESERVE; head -c 48000000 /dev/zero >> %s/filler", p.data, p.data, small)) // not even a block for the lock
	p.start("")
	p.check()
	p.kill()
	p.do("mount -o remount,size=128m " + small)
	p.start("")
	require.Empty(t, p.publish(10, 400<<10))
	p.kill()
	p.start("")
	p.check()
}

// TestLimitOfFileSizesIsOutlivedByTheProgram lets writes end short at a limit of the process, and raises it.
func TestLimitOfFileSizesIsOutlivedByTheProgram(t *testing.T) {
	needs(t, "prlimit", "--fsize=1000000", "true")
	p := inShell(t)
	p.start("prlimit --fsize=700000:unlimited")
	errs := p.publish(30, 50<<10)
	require.NotEmpty(t, errs)
	require.Greater(t, len(p.acked), 5)
	require.False(t, p.over(), "%s", &p.said)
	p.check()
	p.do(fmt.Sprintf("prlimit --pid %d --fsize=unlimited:unlimited", p.pid))
	require.Eventually(t, func() bool { return len(p.publish(1, 50<<10)) == 0 }, patience, look, "it goes on without a restart")
	require.Empty(t, p.publish(30, 50<<10))
	p.check()
	p.kill()
	p.start("")
	p.check()
}

// injections are system calls that fail under the program, from a call of each thread on and for a while.
var injections = []struct {
	inject string
	ends   bool // the program may end: a disk that failed is not believed again
}{
	{"pwritev,pwritev2:error=ENOSPC:when=6..9", false},
	{"pwritev,pwritev2:error=EROFS:when=6..9", false},
	{"pwrite64:error=ENOSPC:when=6..9", false},
	{"fallocate:error=ENOSPC:when=2..5", false},
	{"renameat,renameat2:error=ENOSPC:when=3..4", false},
	{"fdatasync:error=EIO:when=8..9", true},
}

// TestProgramSurvivesFailingSystemCalls makes system calls of the program fail. What was acknowledged is there at
// its end and after a restart, what was refused is not, and what works again does so without a restart.
//
// Reported elsewhere (nats-server#8386): one failed write fails all later ones.
func TestProgramSurvivesFailingSystemCalls(t *testing.T) {
	needs(t, "strace", "-f", "-o", os.DevNull, "-e", "trace=none", "true")
	for _, in := range injections {
		t.Run(in.inject, func(t *testing.T) {
			t.Parallel()
			p := inShell(t)
			p.start("") // what a data directory needs is there
			require.Empty(t, p.publish(5, 1000))
			p.kill()
			var errs []error
			if p.starts("strace -f -qq -o " + filepath.Join(p.dir, "trace") + " -e inject=" + in.inject) { // the first thread may meet it before
				// Which thread writes what is the scheduler's: it goes on until one has come to the calls that fail.
				for round := 0; round < 20 && !p.over() && (round == 0 || !injected(t, p)); round++ {
					errs = append(errs, p.publish(150, 20<<10)...)
				}
			}
			for _, err := range errs {
				require.True(t, p.over() || errors.Is(err, protocol.NoSpace) || errors.Is(err, protocol.StorageFailed) || errors.Is(err, protocol.Internal) || in.ends, "%v", err)
			}
			if p.pid != 0 && !in.ends {
				require.False(t, p.over(), "%s", &p.said)
				require.Eventually(t, func() bool { return len(p.publish(1, 1000)) == 0 }, patience, look, "it goes on without a restart")
			}
			if in.ends { // one that is on its way out cannot be read
				require.Eventually(t, func() bool { return p.over() || p.takes() }, patience, look, "it ends or goes on")
			}
			if !p.over() {
				p.check()
			}
			t.Logf("%d of %d refused, %d acknowledged, ended: %v", len(errs), len(p.sent), len(p.acked), p.over())
			p.kill()
			p.start("")
			p.check()
			require.Empty(t, p.publish(5, 1000))
			p.check()
			require.True(t, injected(t, p), "nothing failed: the test shows nothing")
		})
	}
}

// injected tells whether a system call of the program was made to fail.
func injected(t *testing.T, p *program) bool {
	trace, err := os.ReadFile(filepath.Join(p.dir, "trace"))
	require.NoError(t, err)
	return bytes.Contains(trace, []byte("(INJECTED)"))
}

// TestReadOnlyDiskIsOutlivedByTheProgram turns the disk read-only under the program for good.
//
// Reported elsewhere (nats-server#6237): a read-only disk resets state.
func TestReadOnlyDiskIsOutlivedByTheProgram(t *testing.T) {
	needs(t, "strace", "-f", "-o", os.DevNull, "-e", "trace=none", "true")
	p := inShell(t)
	p.start("")
	require.Empty(t, p.publish(5, 1000))
	p.kill()
	p.start("strace -f -qq -o /dev/null -e inject=pwrite64,pwritev,pwritev2,renameat,renameat2,ftruncate,fallocate,unlinkat:error=EROFS:when=12+", "--on-storage-error", "readonly")
	errs := p.publish(150, 20<<10)
	require.NotEmpty(t, errs)
	require.False(t, p.over(), "%s", &p.said)
	p.check()
	p.kill()
	p.start("")
	p.check()
	require.Empty(t, p.publish(5, 1000), "no offset is given twice")
	p.check()
}
