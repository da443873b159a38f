// Package freeport chooses ports for programs that need theirs in advance, in tests and benchmarks.
//
// A port that the kernel has chosen is not safe for that: once it is released, the kernel may give it to the next
// listener or outgoing connection. Next and Addrs return ports below the kernel's ephemeral range, and Reserve keeps
// its port bound.
package freeport

import (
	"fmt"
	"net"
	"os"
	"strconv"
	"sync/atomic"
)

const (
	first  = 12_000
	count  = 20_000
	stride = 251 // between the first ports of consecutive processes
)

var tried atomic.Int32

// Next returns an unused port of a local host. A process gets a port again only after it has tried all others.
func Next(host string) (int, error) {
	var refusal error
	for range count {
		port := first + (os.Getpid()*stride+int(tried.Add(1)))%count
		l, err := net.Listen("tcp", net.JoinHostPort(host, strconv.Itoa(port)))
		if err == nil {
			return port, l.Close()
		}
		refusal = err
	}
	return 0, fmt.Errorf("no free port: %w", refusal)
}

// Addrs returns n distinct unused addresses of a local host.
func Addrs(host string, n int) (addrs []string, err error) {
	for range n {
		port, err := Next(host)
		if err != nil {
			return nil, err
		}
		addrs = append(addrs, net.JoinHostPort(host, strconv.Itoa(port)))
	}
	return addrs, nil
}
