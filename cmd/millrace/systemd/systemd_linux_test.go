package systemd

import (
	"bytes"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

func environment(pairs map[string]string) func(name, otherwise string) string {
	return func(name, otherwise string) string {
		if value := pairs[name]; value != "" {
			return value
		}
		return otherwise
	}
}

// manager listens as a service manager does.
func manager(t *testing.T, name string) (next func() string) {
	conn, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: name, Net: "unixgram"})
	require.NoError(t, err)
	t.Cleanup(func() { conn.Close() })
	return func() string {
		buf := make([]byte, 4096)
		require.NoError(t, conn.SetReadDeadline(time.Now().Add(2*time.Minute)))
		n, err := conn.Read(buf)
		require.NoError(t, err)
		return string(buf[:n])
	}
}

func TestNotifyReportsState(t *testing.T) {
	for _, name := range []string{filepath.Join(t.TempDir(), "notify"), "@millrace-test-" + strconv.Itoa(os.Getpid())} {
		next := manager(t, name)
		n, err := Dial(environment(map[string]string{"NOTIFY_SOCKET": name, "WATCHDOG_USEC": "30000000"}), 7)
		require.NoError(t, err)
		assert.Equal(t, 30*time.Second, n.Watchdog())
		require.NoError(t, n.Starting("recovering 3 of 12 partitions", 30*time.Second))
		assert.Equal(t, "STATUS=recovering 3 of 12 partitions\nEXTEND_TIMEOUT_USEC=30000000", next())
		require.NoError(t, n.Ready("serving\nMAINPID=1"))
		assert.Equal(t, "READY=1\nSTATUS=serving MAINPID=1", next(), "a status is one line")
		require.NoError(t, n.Alive())
		assert.Equal(t, "WATCHDOG=1", next())
		require.NoError(t, n.Status("busy"))
		assert.Equal(t, "STATUS=busy", next())
		require.NoError(t, n.Stopping("draining", time.Second))
		assert.Equal(t, "STOPPING=1\nSTATUS=draining\nEXTEND_TIMEOUT_USEC=1000000", next())
		require.NoError(t, n.Close())
		assert.Error(t, n.Alive(), "a failed notification is reported")
	}
}

func TestNotifyWithoutManagerDoesNothing(t *testing.T) {
	n, err := Dial(environment(nil), 7)
	require.NoError(t, err)
	require.Nil(t, n)
	assert.Zero(t, n.Watchdog())
	assert.NoError(t, n.Ready("x"))
	assert.NoError(t, n.Close())
	for _, env := range []map[string]string{
		{"NOTIFY_SOCKET": "relative"},
		{"NOTIFY_SOCKET": "/nowhere/at/all"},
		{"NOTIFY_SOCKET": "/nowhere", "WATCHDOG_USEC": "-1"},
		{"NOTIFY_SOCKET": "/nowhere", "WATCHDOG_USEC": "x"},
	} {
		_, err := Dial(environment(env), 7)
		assert.Error(t, err, "%v", env)
	}
}

func TestWatchdogOfAnotherProcessIsIgnored(t *testing.T) {
	name := filepath.Join(t.TempDir(), "notify")
	manager(t, name)
	for pid, want := range map[string]time.Duration{"": time.Second, "7": time.Second, "8": 0} {
		n, err := Dial(environment(map[string]string{"NOTIFY_SOCKET": name, "WATCHDOG_USEC": "1000000", "WATCHDOG_PID": pid}), 7)
		require.NoError(t, err)
		assert.Equal(t, want, n.Watchdog(), "WATCHDOG_PID=%q", pid)
		require.NoError(t, n.Close())
	}
}

// passed puts files at descriptors that follow each other, as a manager does
// before it starts a service, and returns the first number.
func passed(t *testing.T, files ...*os.File) int {
	const first = 200 // far above what the test uses otherwise
	for i, f := range files {
		require.NoError(t, unix.Dup3(int(f.Fd()), first+i, 0))
		require.NoError(t, f.Close())
	}
	return first
}

func listening(t *testing.T) (*os.File, string) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	f, err := l.(*net.TCPListener).File()
	require.NoError(t, err)
	require.NoError(t, l.Close())
	return f, l.Addr().String()
}

func TestPassedSocketsServe(t *testing.T) {
	client, clientAddr := listening(t)
	http, httpAddr := listening(t)
	first := passed(t, client, http)
	listeners, err := listenersFrom(environment(map[string]string{"LISTEN_FDS": "2", "LISTEN_PID": "7", "LISTEN_FDNAMES": "client:http"}), 7, first)
	require.NoError(t, err)
	require.Len(t, listeners, 2)
	for name, addr := range map[string]string{"client": clientAddr, "http": httpAddr} {
		l := listeners[name]
		require.NotNil(t, l, name)
		assert.Equal(t, addr, l.Addr().String())
		dialed, err := net.Dial("tcp", addr)
		require.NoError(t, err)
		accepted, err := l.Accept()
		require.NoError(t, err)
		require.NoError(t, accepted.Close())
		require.NoError(t, dialed.Close())
		require.NoError(t, l.Close())
	}
	_, err = unix.FcntlInt(uintptr(first), unix.F_GETFD, 0)
	assert.ErrorIs(t, err, unix.EBADF, "the passed descriptor is taken, not copied and left")
}

func TestSocketsOfAnotherProcessAreIgnored(t *testing.T) {
	for _, env := range []map[string]string{{}, {"LISTEN_FDS": "1"}, {"LISTEN_FDS": "1", "LISTEN_PID": "8"}, {"LISTEN_PID": "7"}} {
		listeners, err := listenersFrom(environment(env), 7, 9999)
		require.NoError(t, err)
		assert.Empty(t, listeners)
	}
}

func TestOnlyListeningStreamSocketsAreAccepted(t *testing.T) {
	pipe, other, err := os.Pipe()
	require.NoError(t, err)
	defer other.Close()
	udp, err := net.ListenPacket("udp", "127.0.0.1:0")
	require.NoError(t, err)
	defer udp.Close()
	datagrams, err := udp.(*net.UDPConn).File()
	require.NoError(t, err)
	good, addr := listening(t)
	first := passed(t, pipe, datagrams, good)
	defer unix.Close(first)
	defer unix.Close(first + 1)
	env := map[string]string{"LISTEN_FDS": "3", "LISTEN_PID": "7"}
	_, err = listenersFrom(environment(env), 7, first)
	require.ErrorContains(t, err, "not a socket")
	require.ErrorContains(t, err, "not a stream socket")
	_, err = net.Dial("tcp", addr)
	assert.Error(t, err, "the good one was closed")

	one, _ := listening(t)
	two, _ := listening(t)
	first = passed(t, one, two)
	_, err = listenersFrom(environment(map[string]string{"LISTEN_FDS": "2", "LISTEN_PID": "7", "LISTEN_FDNAMES": "client:client"}), 7, first)
	require.ErrorContains(t, err, `two sockets are named "client"`)

	for _, n := range []string{"-1", "x", "17", "4294967296"} {
		_, err := listenersFrom(environment(map[string]string{"LISTEN_FDS": n, "LISTEN_PID": "7"}), 7, first)
		assert.ErrorContains(t, err, "LISTEN_FDS", n)
	}
}

func TestLinesHaveThePriorityOfTheirLevel(t *testing.T) {
	var out bytes.Buffer
	w, o := Priorities(&out), &slog.HandlerOptions{Level: slog.LevelDebug}
	for _, h := range []slog.Handler{slog.NewJSONHandler(w, o), slog.NewTextHandler(w, o)} {
		for level, priority := range map[slog.Level]string{slog.LevelError: "<3>", slog.LevelWarn: "<4>", slog.LevelInfo: "<6>", slog.LevelDebug: "<7>"} {
			out.Reset()
			slog.New(h).Log(t.Context(), level, "level=ERROR", "level", "ERROR")
			assert.Equal(t, priority, out.String()[:3], out.String())
		}
	}
	out.Reset()
	n, err := w.Write([]byte("no words of slog\n"))
	require.NoError(t, err)
	assert.Equal(t, out.Len(), n)
	assert.Equal(t, "no words of slog\n", out.String())
}
