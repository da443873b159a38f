// Package systemd implements sd_notify(3) and sd_listen_fds(3). Without systemd it does nothing.
package systemd

import (
	"fmt"
	"net"
	"strconv"
	"strings"
	"time"
)

// Notifier reports the process's state to a service manager. A nil Notifier does nothing.
//
// Every message is one datagram and is sent at once. Methods are safe for concurrent use. An error means that the
// manager did not get the message; the process can continue, and should log it.
type Notifier struct {
	conn     *net.UnixConn
	watchdog time.Duration
}

// Dial connects to the service manager that the environment names:
// NOTIFY_SOCKET, a path or "@" and an abstract name, and WATCHDOG_USEC if
// WATCHDOG_PID is not another process. It returns nil without error where there is none.
func Dial(getenv func(name, otherwise string) string, pid int) (*Notifier, error) {
	name := getenv("NOTIFY_SOCKET", "")
	if name == "" {
		return nil, nil
	}
	if name[0] != '/' && name[0] != '@' {
		return nil, fmt.Errorf("NOTIFY_SOCKET=%q: a path or @NAME is expected", name)
	}
	n := &Notifier{}
	if text := getenv("WATCHDOG_USEC", ""); text != "" {
		us, err := strconv.ParseInt(text, 10, 64)
		if err != nil || us <= 0 {
			return nil, fmt.Errorf("WATCHDOG_USEC=%q: microseconds are expected", text)
		}
		if own := getenv("WATCHDOG_PID", ""); own == "" || own == strconv.Itoa(pid) {
			n.watchdog = time.Duration(us) * time.Microsecond
		}
	}
	conn, err := net.DialUnix("unixgram", nil, &net.UnixAddr{Name: name, Net: "unixgram"})
	if err != nil {
		return nil, fmt.Errorf("NOTIFY_SOCKET=%q: %w", name, err)
	}
	n.conn = conn
	return n, nil
}

// Close closes the socket. The manager keeps the last state.
func (n *Notifier) Close() error {
	if n == nil {
		return nil
	}
	return n.conn.Close()
}

// Watchdog is the interval within which the manager expects each Alive; 0 = none. It is usual to send two per
// interval.
func (n *Notifier) Watchdog() time.Duration {
	if n == nil {
		return 0
	}
	return n.watchdog
}

// Ready reports readiness, with a status text.
func (n *Notifier) Ready(status string) error { return n.send("READY=1", "STATUS="+line(status)) }

// Starting reports startup progress and extends the start timeout.
func (n *Notifier) Starting(status string, more time.Duration) error {
	return n.send("STATUS="+line(status), "EXTEND_TIMEOUT_USEC="+strconv.FormatInt(more.Microseconds(), 10))
}

// Status sets the one-line status text.
func (n *Notifier) Status(status string) error { return n.send("STATUS=" + line(status)) }

// Alive sends a watchdog ping.
func (n *Notifier) Alive() error { return n.send("WATCHDOG=1") }

// Stopping reports that the process is shutting down, and how long that may take.
func (n *Notifier) Stopping(status string, most time.Duration) error {
	return n.send("STOPPING=1", "STATUS="+line(status), "EXTEND_TIMEOUT_USEC="+strconv.FormatInt(most.Microseconds(), 10))
}

// sendPatience is the write timeout of a notification.
const sendPatience = time.Second

func (n *Notifier) send(lines ...string) error {
	if n == nil {
		return nil
	}
	if err := n.conn.SetWriteDeadline(time.Now().Add(sendPatience)); err != nil {
		return fmt.Errorf("service manager: %w", err)
	}
	if _, err := n.conn.Write([]byte(strings.Join(lines, "\n"))); err != nil {
		return fmt.Errorf("service manager: %w", err)
	}
	return nil
}

// line replaces the newlines in a status text with spaces, because systemd would read each further line as another
// assignment.
func line(text string) string { return strings.ReplaceAll(text, "\n", " ") }
