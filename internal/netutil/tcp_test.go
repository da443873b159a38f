package netutil

import (
	"context"
	"encoding/binary"
	"io"
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// answerDNS answers one query on a stream, with 192.0.2.1 if it asks for IPv4.
func answerDNS(nc net.Conn) {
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
	if question[len(question)-3] == 1 {
		reply[7] = 1
		reply = append(reply, 0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 30, 0, 4, 192, 0, 2, 1)
	}
	nc.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(reply))), reply...))
}

// The answers come from memory, whatever addresses the machine's resolv.conf has.
func TestResolverOfOneNameserverSkipsTheOthers(t *testing.T) {
	servers := nameservers{addrs: []string{"a first one"}, dial: func(context.Context, string, string) (net.Conn, error) {
		near, far := net.Pipe()
		go answerDNS(far)
		return near, nil
	}}
	_, err := servers.only(0)(t.Context(), "mq.test.")
	require.ErrorContains(t, err, errSkipped.Error())
	ips, err := servers.only(1)(t.Context(), "mq.test.")
	require.NoError(t, err)
	require.Len(t, ips, 1)
	require.Equal(t, "192.0.2.1", ips[0].String())
}

func TestLookup(t *testing.T) {
	found, unknown := []net.IPAddr{{IP: net.IPv4(192, 0, 2, 1)}}, &net.DNSError{IsNotFound: true}
	after := func(d time.Duration, ips []net.IPAddr, err error) resolver {
		return func(ctx context.Context, _ string) ([]net.IPAddr, error) {
			select {
			case <-time.After(d):
				return ips, err
			case <-ctx.Done():
				return nil, ctx.Err()
			}
		}
	}
	for name, c := range map[string]struct {
		system, second resolver
		takes          time.Duration
		err            error
	}{
		"silent first nameserver":    {after(5*time.Second, found, nil), after(0, found, nil), resolveStagger, nil},
		"name unknown to the second": {after(time.Second, found, nil), after(0, nil, unknown), time.Second, nil},
		"name unknown to the first":  {after(0, nil, unknown), after(0, found, nil), 0, unknown},
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			ips, err := lookup(t.Context(), "mq.test", c.system, c.second)
			require.Equal(t, c.err, err, name)
			require.Equal(t, err == nil, len(ips) == 1, name)
			require.Equal(t, c.takes, time.Since(began), name)
		})
	}
}
