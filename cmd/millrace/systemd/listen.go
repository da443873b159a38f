package systemd

import (
	"errors"
	"fmt"
	"net"
	"os"
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/internal/platform"
)

// firstDescriptor is the number of the first socket that is passed (SD_LISTEN_FDS_START).
const firstDescriptor = 3

// maxListeners bounds LISTEN_FDS.
const maxListeners = 16

// Listeners returns the listening stream sockets that the service manager opened for this process, keyed by their
// FileDescriptorName=. It returns none without LISTEN_FDS, or if LISTEN_PID is another process. The caller owns
// them, and must call it only once.
//
// Errors give the descriptor, its name and the problem. No socket is returned then, and those already taken are
// closed.
func Listeners(getenv func(name, otherwise string) string, pid int) (map[string]net.Listener, error) {
	return listenersFrom(getenv, pid, firstDescriptor)
}

// listenersFrom returns the sockets that systemd has passed to the process pid, by name, as sd_listen_fds(3) describes.
// first is the number of the first descriptor. If any socket is unusable, it closes all and returns the errors.
func listenersFrom(getenv func(name, otherwise string) string, pid, first int) (map[string]net.Listener, error) {
	text := getenv("LISTEN_FDS", "")
	if text == "" || getenv("LISTEN_PID", "") != strconv.Itoa(pid) {
		return nil, nil
	}
	n, err := strconv.Atoi(text)
	if err != nil || n < 0 || n > maxListeners {
		return nil, fmt.Errorf("LISTEN_FDS=%q: a number from 0 to %d is expected", text, maxListeners)
	}
	names := strings.Split(getenv("LISTEN_FDNAMES", ""), ":")
	listeners := make(map[string]net.Listener, n)
	var problems []error
	for i := range n {
		name := "unknown" // as sd_listen_fds_with_names(3) calls it
		if i < len(names) && names[i] != "" {
			name = names[i]
		}
		l, err := listener(first+i, name)
		if err == nil && listeners[name] != nil {
			err = errors.Join(fmt.Errorf("two sockets are named %q", name), l.Close())
		}
		if err != nil {
			problems = append(problems, fmt.Errorf("socket %d (%s) from the service manager: %w", first+i, name, err))
			continue
		}
		listeners[name] = l
	}
	if len(problems) > 0 {
		for _, l := range listeners {
			problems = append(problems, l.Close())
		}
		return nil, errors.Join(problems...)
	}
	return listeners, nil
}

// listener converts a descriptor to a listener, and takes ownership of it.
func listener(fd int, name string) (net.Listener, error) {
	stream, err := platform.AdoptSocket(fd)
	if err != nil {
		return nil, fmt.Errorf("not a socket: %w", err)
	}
	if !stream {
		return nil, errors.New("not a stream socket; use ListenStream=")
	}
	file := os.NewFile(uintptr(fd), name)
	l, err := net.FileListener(file) // works on a copy
	return l, errors.Join(err, file.Close())
}
