package operate

import (
	"fmt"
	"io"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// terminal opens both ends of a pseudo terminal, pty(7).
func terminal(t *testing.T) (far, near *os.File) {
	far, err := os.OpenFile("/dev/ptmx", os.O_RDWR, 0)
	if err != nil {
		t.Skip("no pseudo terminals: ", err)
	}
	t.Cleanup(func() { _ = far.Close() })
	require.NoError(t, unix.IoctlSetPointerInt(int(far.Fd()), unix.TIOCSPTLCK, 0))
	n, err := unix.IoctlGetInt(int(far.Fd()), unix.TIOCGPTN)
	require.NoError(t, err)
	near, err = os.OpenFile(fmt.Sprintf("/dev/pts/%d", n), os.O_RDWR|unix.O_NOCTTY, 0)
	require.NoError(t, err)
	t.Cleanup(func() { _ = near.Close() })
	require.NoError(t, unix.IoctlSetWinsize(int(near.Fd()), unix.TIOCSWINSZ, &unix.Winsize{Row: 4, Col: 20}))
	return far, near
}

func TestTopRunsFullScreenUntilQ(t *testing.T) {
	system.Test(t)
	b := brokertest.Start(t)
	far, near := terminal(t)
	before, err := unix.IoctlGetTermios(int(near.Fd()), unix.TCGETS)
	require.NoError(t, err)
	ended := make(chan cli.ExitCode, 1)
	go func() {
		ended <- cli.Run(t.Context(), []cli.Command{Top}, []string{"top", "-i", "50ms", "-a", b.Addr()}, cli.World{
			Stdin: near, Stdout: near, Stderr: io.Discard, Now: time.Now})
	}()
	shown := ""
	buf := make([]byte, 4096)
	for !strings.Contains(shown, "\x1b[J") { // a complete screen
		n, err := far.Read(buf)
		require.NoError(t, err)
		shown += string(buf[:n])
	}
	require.True(t, strings.HasPrefix(shown, "\x1b[?1049h"), shown)
	look := shown[strings.Index(shown, "\x1b[H")+3:]
	lines := strings.Split(look, "\x1b[K")
	require.Len(t, lines, 4, "three lines and the rest: %q", look)
	require.Len(t, lines[0], 20, "no longer than the terminal is wide")
	_, err = far.WriteString("q")
	require.NoError(t, err)
	require.Equal(t, cli.ExitOK, <-ended)
	for !strings.Contains(shown, "\x1b[?1049l") {
		n, err := far.Read(buf)
		require.NoError(t, err)
		shown += string(buf[:n])
	}
	after, err := unix.IoctlGetTermios(int(near.Fd()), unix.TCGETS)
	require.NoError(t, err)
	require.Equal(t, before, after, "the terminal is as it was")
}
