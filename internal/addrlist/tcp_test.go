package addrlist

import (
	"context"
	"encoding/binary"
	"io"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// answerDNS answers one query on a stream: with 192.0.2.1 if it asks for IPv4, or with NXDOMAIN.
func answerDNS(nc net.Conn, exists bool) {
	defer nc.Close()
	var size uint16
	if binary.Read(nc, binary.BigEndian, &size) != nil {
		return
	}
	query := make([]byte, size)
	if _, err := io.ReadFull(nc, query); err != nil {
		return
	}
	question := query[12 : 12+slices.Index(query[12:], 0)+5]
	reply := slices.Concat(query[:2], []byte{0x85, 0x80, 0, 1, 0, 0, 0, 0, 0, 0}, question)
	if !exists {
		reply[3] |= 3
	} else if question[len(question)-3] == 1 {
		reply[7] = 1
		reply = append(reply, 0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 30, 0, 4, 192, 0, 2, 1)
	}
	nc.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(reply))), reply...))
}

// mockServers answers in memory, whatever addresses the machine's resolv.conf has.
func mockServers(exists bool, asked func()) *nameservers {
	return &nameservers{addrs: []string{"the silent first one"}, dial: func(context.Context, string, string) (net.Conn, error) {
		near, far := net.Pipe()
		go func() {
			answerDNS(far, exists)
			asked()
		}()
		return near, nil
	}}
}

func TestLookupDoesNotWaitForASilentNameserver(t *testing.T) {
	silent := func(ctx context.Context, _ string) ([]net.IPAddr, error) {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	ips, err := lookup(ctx, silent, mockServers(true, func() {}), "mq.test.")
	require.NoError(t, err)
	require.Len(t, ips, 1)
	require.Equal(t, "192.0.2.1", ips[0].String())
}

func TestLaterNameserverCannotDenyAName(t *testing.T) {
	denied := make(chan struct{})
	want := []net.IPAddr{{IP: net.IPv4(192, 0, 2, 2)}}
	slow := func(context.Context, string) ([]net.IPAddr, error) {
		<-denied
		time.Sleep(100 * time.Millisecond) // lets the denial arrive first
		return want, nil
	}
	ips, err := lookup(t.Context(), slow, mockServers(false, sync.OnceFunc(func() { close(denied) })), "mq.test.")
	require.NoError(t, err)
	require.Equal(t, want, ips)
}

func TestUnknownNameFailsWithTheSystemsError(t *testing.T) {
	want := &net.DNSError{IsNotFound: true}
	unknown := func(context.Context, string) ([]net.IPAddr, error) { return nil, want }
	_, err := lookup(t.Context(), unknown, mockServers(true, func() {}), "mq.test.")
	require.Same(t, want, err)
}
