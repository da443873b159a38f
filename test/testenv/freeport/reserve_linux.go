package freeport

import (
	"fmt"
	"testing"

	"golang.org/x/sys/unix"
)

// Reserve returns a loopback address for a server that stops and then listens on the same port again. Until the test
// ends, the kernel chooses that port for no other listener or connection. While no server listens, it refuses clients.
//
// The reservation is a socket that is bound but does not listen. With SO_REUSEADDR, which Go sets for every listener,
// Linux lets a server bind the same address by number.
func Reserve(t testing.TB) string {
	t.Helper()
	check := func(err error) {
		if err != nil {
			t.Fatalf("reserve a port: %v", err)
		}
	}
	socket, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	check(err)
	t.Cleanup(func() { check(unix.Close(socket)) })

	check(unix.SetsockoptInt(socket, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1))
	check(unix.Bind(socket, &unix.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}}))
	bound, err := unix.Getsockname(socket)
	check(err)
	return fmt.Sprintf("127.0.0.1:%d", bound.(*unix.SockaddrInet4).Port)
}
