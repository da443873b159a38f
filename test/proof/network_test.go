package proof

import (
	"cmp"
	endian "encoding/binary"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/millrace-mq/millrace/protocol"
)

const peerPort = 7656

// cutLink breaks the link between a node and one other, in one direction or both.
func (r *round) cutLink(n *node) func() {
	other, both := pick(r.rng, r.others(n)), r.rng.IntN(2) == 0
	rule := pick(r.rng, []string{"drop", "drop", "reject", "ip protocol tcp reject with tcp reset", fmt.Sprintf("tcp dport %d drop", peerPort), "meta length > 1400 drop"})
	r.note("to %s: %s; in both directions: %t", other, rule, both)
	other.filter("ip saddr " + n.ip + " " + rule)
	if both {
		n.filter("ip saddr " + other.ip + " " + rule)
	}
	return r.reconnect
}

// blockPeerPort drops all packets to a node's peer port. The connections that it dials keep working.
func (r *round) blockPeerPort(n *node) func() {
	n.filter(fmt.Sprintf("tcp dport %d drop", peerPort))
	return r.reconnect
}

// blockDials drops all packets of the connections that a node dials. Those that it accepts keep working.
func (r *round) blockDials(n *node) func() {
	for _, other := range r.others(n) {
		other.filter(fmt.Sprintf("ip saddr %s tcp dport %d drop", n.ip, peerPort))
	}
	return r.reconnect
}

// dropLargePackets acts as a path with a small MTU and no ICMP would, between a node and the other members.
func (r *round) dropLargePackets(n *node) func() {
	mtu := pick(r.rng, []int{576, 1400})
	r.note("above %d bytes", mtu)
	for _, other := range r.others(n) {
		n.filter(fmt.Sprintf("ip saddr %s meta length > %d drop", other.ip, mtu))
		other.filter(fmt.Sprintf("ip saddr %s meta length > %d drop", n.ip, mtu))
	}
	return r.reconnect
}

// stall returns the fault that stalls one connection with a purpose. Not every node has a forwarding connection, so
// that one may be another node's.
func stall(purpose string) func(*round, *node) func() {
	return func(r *round, n *node) func() {
		choice := r.rng.IntN(1 << 20)
		var found []connection
		await(r.t, "a "+purpose+" connection", func() error {
			for _, from := range append([]*node{n}, r.others(n)...) {
				if found = from.connections(purpose); len(found) > 0 {
					return nil
				}
			}
			return errors.New("no member has one")
		})
		r.drop(found[choice%len(found)])
		return r.reconnect
	}
}

// drop drops what the dialer of a connection sends.
func (c *cluster) drop(k connection) {
	c.note("from %s to %s", k.from, k.to)
	to := c.hosts[slices.IndexFunc(c.hosts, func(n *node) bool { return n.peer() == k.to.String() })]
	to.filter(fmt.Sprintf("ip saddr %s tcp sport %d tcp dport %d drop", k.from.Addr(), k.from.Port(), peerPort))
}

// connection is a TCP connection between two nodes.
type connection struct{ from, to netip.AddrPort }

// connections lists the established connections that a node has dialed for a purpose.
func (n *node) connections(purpose string) (list []connection) {
	purposes := n.tap.snapshot()
	for k := range n.sockets("established") {
		if purposes[k] == purpose {
			list = append(list, k)
		}
	}
	slices.SortFunc(list, func(a, b connection) int { return cmp.Or(a.to.Compare(b.to), a.from.Compare(b.from)) })
	return list
}

var socketEnds = regexp.MustCompile(`([\d.]+:\d+) +([\d.]+:\d+)`)

// sockets returns the kernel's details of the host's connections to peer ports that are in a state, as ss names it.
func (n *node) sockets(state string) map[connection]string {
	out, err := exec.Command("nsenter", n.netns(), "ss", "-HOtni4", "state", state, fmt.Sprint("dport = :", peerPort)).Output()
	require.NoError(n.c.t, err)
	found := map[connection]string{}
	for line := range strings.Lines(string(out)) {
		ends := socketEnds.FindStringSubmatch(line)
		require.NotNil(n.c.t, ends, line)
		found[connection{netip.MustParseAddrPort(ends[1]), netip.MustParseAddrPort(ends[2])}] = line
	}
	return found
}

// tap learns the purposes of a host's connections from their handshakes, since nothing else tells them apart.
type tap struct {
	mu       sync.Mutex
	purposes map[connection]string
}

func (t *tap) snapshot() map[connection]string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return maps.Clone(t.purposes)
}

// requestsToPeers is a packet filter for TCP segments to the peer port that begin with a REQUEST frame.
var requestsToPeers = []unix.SockFilter{
	{Code: unix.BPF_LD | unix.BPF_B | unix.BPF_ABS, K: 9}, // the IP protocol
	{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: unix.IPPROTO_TCP, Jf: 11},
	{Code: unix.BPF_LDX | unix.BPF_B | unix.BPF_MSH},      // the size of the IP header
	{Code: unix.BPF_LD | unix.BPF_H | unix.BPF_IND, K: 2}, // the destination port
	{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: peerPort, Jf: 8},
	{Code: unix.BPF_LD | unix.BPF_B | unix.BPF_IND, K: 12}, // the size of the TCP header, in words, in the upper half
	{Code: unix.BPF_ALU | unix.BPF_AND | unix.BPF_K, K: 0xF0},
	{Code: unix.BPF_ALU | unix.BPF_RSH | unix.BPF_K, K: 2},
	{Code: unix.BPF_ALU | unix.BPF_ADD | unix.BPF_X},
	{Code: unix.BPF_MISC | unix.BPF_TAX},
	{Code: unix.BPF_LD | unix.BPF_B | unix.BPF_IND}, // the first byte of the payload
	{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: uint32(protocol.MagicRequest), Jf: 1},
	{Code: unix.BPF_RET | unix.BPF_K, K: tapBytes},
	{Code: unix.BPF_RET | unix.BPF_K},
}

const tapBytes = 1500

var purposeField = regexp.MustCompile(`"purpose":"(\w+)"`)

// startTap watches the bridge's end of the host's link until the test ends.
func (n *node) startTap() {
	t := n.c.t
	link, err := net.InterfaceByName(n.name)
	require.NoError(t, err)
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	require.NoError(t, err)
	require.NoError(t, unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &unix.SockFprog{Len: uint16(len(requestsToPeers)), Filter: &requestsToPeers[0]}))
	require.NoError(t, unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, 4<<20))
	all := endian.NativeEndian.Uint16(endian.BigEndian.AppendUint16(nil, unix.ETH_P_ALL))
	require.NoError(t, unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: all, Ifindex: link.Index}))
	socket := os.NewFile(uintptr(fd), "tap")
	n.tap.purposes = map[connection]string{}
	var reading sync.WaitGroup
	t.Cleanup(func() {
		require.NoError(t, socket.Close())
		reading.Wait()
	})
	reading.Go(func() {
		for packet := make([]byte, tapBytes); ; {
			size, err := socket.Read(packet)
			if err != nil {
				return
			}
			n.tap.record(packet[:size])
		}
	})
}

// record takes an IPv4 packet that passed the filter.
func (t *tap) record(packet []byte) {
	match := purposeField.FindSubmatch(packet)
	if match == nil {
		return
	}
	tcp := packet[4*int(packet[0]&0x0F):]
	end := func(ip, port []byte) netip.AddrPort {
		return netip.AddrPortFrom(netip.AddrFrom4([4]byte(ip)), endian.BigEndian.Uint16(port))
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.purposes[connection{end(packet[12:], tcp), end(packet[16:], tcp[2:])}] = string(match[1])
}
