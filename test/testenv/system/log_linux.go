package system

import (
	"os"
	"testing"

	"golang.org/x/sys/unix"
)

// WithBrokenLogs runs a test with a pipe that is full, and with one whose reader has closed it.
func WithBrokenLogs(t *testing.T, test func(t *testing.T, log *os.File)) {
	for _, fault := range []string{"blocked", "closed"} {
		t.Run(fault, func(t *testing.T) {
			t.Parallel()
			reader, log := FullPipe(t)
			if fault == "closed" {
				_ = reader.Close() // it has no data to lose
			}
			test(t, log)
		})
	}
}

// FullPipe returns a pipe whose next write blocks. It is closed when the test ends.
func FullPipe(t testing.TB) (reader, writer *os.File) {
	t.Helper()
	reader, writer, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = reader.Close() // the test may have closed it
		_ = writer.Close() // as above
	})
	size, err := unix.FcntlInt(writer.Fd(), unix.F_GETPIPE_SZ, 0)
	if err == nil {
		_, err = writer.Write(make([]byte, size))
	}
	if err != nil {
		t.Fatal(err)
	}
	return reader, writer
}
