// Package pcap writes conversations as files of captured packets, which Wireshark opens, and reads
// the conversations in such files. It writes the classic format, and reads that and pcapng.
//
//	file   : head 24 | packet | packet | …
//	packet : seconds u32 | micros or nanos u32 | kept u32 | size u32 | bytes, kept
//
// Deprecated: this package is part of the command line's implementation, and stays importable for compatibility.
// Applications use [github.com/millrace-mq/millrace/client].
package pcap

import (
	"bufio"
	"encoding/binary"
	"io"
	"net/netip"
	"time"
)

// The numbers of a file's head.
const (
	magicMicros = 0xA1B2C3D4
	magicNanos  = 0xA1B23C4D
	fileHead    = 24
	packetHead  = 16

	linkNull     = 0
	linkEthernet = 1
	linkRaw      = 101
	linkSLL      = 113
	linkSLL2     = 276
)

const (
	ethernetHead = 14
	ipHead       = 20
	tcpHead      = 20
	segment      = 1460 // bytes of a packet's payload
)

// The flags of TCP.
const (
	flagFIN = 1 << iota
	flagSYN
	flagRST
	flagPSH
	flagACK
)

// Writer writes conversations as synthetic Ethernet, IPv4 and TCP packets with valid checksums. It is not safe for
// concurrent use.
type Writer struct {
	w      *bufio.Writer
	broker netip.AddrPort
	flows  map[uint32]*flow
	id     uint16
	buf    []byte
	err    error
}

// flow is one connection: the next sequence number of each side.
type flow struct {
	client netip.AddrPort
	seq    [2]uint32 // client, broker
}

// NewWriter writes the header of the file. The broker has the port given.
func NewWriter(w io.Writer, port uint16) *Writer {
	p := &Writer{w: bufio.NewWriter(w), broker: netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 0, 0, 1}), port), flows: map[uint32]*flow{}}
	h := make([]byte, fileHead)
	binary.LittleEndian.PutUint32(h, magicNanos)
	binary.LittleEndian.PutUint16(h[4:], 2)
	binary.LittleEndian.PutUint16(h[6:], 4)
	binary.LittleEndian.PutUint32(h[16:], 1<<18)
	binary.LittleEndian.PutUint32(h[20:], linkEthernet)
	_, p.err = p.w.Write(h)
	return p
}

// flowOf returns a connection, and writes the TCP handshake if it is new.
func (p *Writer) flowOf(connection uint32, at time.Time) *flow {
	f := p.flows[connection]
	if f == nil {
		f = &flow{client: netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 0, 1, byte(connection >> 14)}), uint16(49152+connection%16384)), seq: [2]uint32{1000, 9000}}
		p.flows[connection] = f
		p.packet(f, 0, flagSYN, at, nil)
		p.packet(f, 1, flagSYN|flagACK, at, nil)
		p.packet(f, 0, flagACK, at, nil)
	}
	return f
}

// Open begins a connection, if it is new.
func (p *Writer) Open(connection uint32, at time.Time) { p.flowOf(connection, at) }

// Data writes bytes that a side of a connection sent.
//
// Bounds: packets of at most 1,460 bytes of them.
func (p *Writer) Data(connection uint32, fromClient bool, at time.Time, b []byte) {
	f, side := p.flowOf(connection, at), 1
	if fromClient {
		side = 0
	}
	for len(b) > 0 {
		n := min(len(b), segment)
		p.packet(f, side, flagPSH|flagACK, at, b[:n])
		b = b[n:]
	}
}

// Close ends a side of a connection.
func (p *Writer) Close(connection uint32, fromClient bool, at time.Time) {
	side := 1
	if fromClient {
		side = 0
	}
	f := p.flowOf(connection, at)
	p.packet(f, side, flagFIN|flagACK, at, nil)
	p.packet(f, 1-side, flagACK, at, nil)
}

// Flush writes what is buffered and returns the first error so far.
func (p *Writer) Flush() error {
	if p.err == nil {
		p.err = p.w.Flush()
	}
	return p.err
}

// packet writes one packet of a side, 0 the client.
func (p *Writer) packet(f *flow, side int, flags byte, at time.Time, data []byte) {
	if p.err != nil {
		return
	}
	from, to := f.client, p.broker
	if side == 1 {
		from, to = to, from
	}
	size := ethernetHead + ipHead + tcpHead + len(data)
	b := append(p.buf[:0], make([]byte, packetHead+size)...)
	p.buf = b
	binary.LittleEndian.PutUint32(b, uint32(at.Unix()))
	binary.LittleEndian.PutUint32(b[4:], uint32(at.Nanosecond()))
	binary.LittleEndian.PutUint32(b[8:], uint32(size))
	binary.LittleEndian.PutUint32(b[12:], uint32(size))
	eth := b[packetHead:]
	eth[0], eth[5], eth[6], eth[11] = 2, byte(2-side), 2, byte(1+side) // locally administered addresses
	binary.BigEndian.PutUint16(eth[12:], 0x0800)
	ip := eth[ethernetHead:]
	ip[0], ip[8], ip[9] = 0x45, 64, 6
	binary.BigEndian.PutUint16(ip[2:], uint16(ipHead+tcpHead+len(data)))
	p.id++
	binary.BigEndian.PutUint16(ip[4:], p.id)
	src, dst := from.Addr().As4(), to.Addr().As4()
	copy(ip[12:], src[:])
	copy(ip[16:], dst[:])
	binary.BigEndian.PutUint16(ip[10:], ^sum(0, ip[:ipHead]))
	tcp := ip[ipHead:]
	binary.BigEndian.PutUint16(tcp, from.Port())
	binary.BigEndian.PutUint16(tcp[2:], to.Port())
	binary.BigEndian.PutUint32(tcp[4:], f.seq[side])
	if flags&flagACK != 0 {
		binary.BigEndian.PutUint32(tcp[8:], f.seq[1-side])
	}
	tcp[12], tcp[13] = 5<<4, flags
	binary.BigEndian.PutUint16(tcp[14:], 0xFFFF)
	copy(tcp[tcpHead:], data)
	binary.BigEndian.PutUint16(tcp[16:], ^sum(pseudoSum(ip, len(tcp)), tcp))
	f.seq[side] += uint32(len(data))
	if flags&(flagSYN|flagFIN) != 0 {
		f.seq[side]++
	}
	_, p.err = p.w.Write(b)
}

// pseudoSum returns the checksum of the TCP pseudo-header.
func pseudoSum(ip []byte, size int) uint32 {
	return uint32(sum(0, ip[12:20])) + 6 + uint32(size)
}

// sum is the ones' complement sum of RFC 1071, from a start.
func sum(start uint32, b []byte) uint16 {
	s := start
	for ; len(b) > 1; b = b[2:] {
		s += uint32(binary.BigEndian.Uint16(b))
		s = s&0xFFFF + s>>16
	}
	if len(b) == 1 {
		s += uint32(b[0]) << 8
	}
	for s > 0xFFFF {
		s = s&0xFFFF + s>>16
	}
	return uint16(s)
}
