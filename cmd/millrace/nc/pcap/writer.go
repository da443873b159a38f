// Package pcap writes conversations as files of captured packets, which Wireshark opens, and reads
// the conversations in such files. It writes the classic format, and reads that and pcapng.
//
//	file   : head 24 | packet | packet | …
//	packet : seconds u32 | micros or nanos u32 | kept u32 | size u32 | bytes, kept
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

	etherTypeIPv4 = 0x0800
	protocolTCP   = 6
)

// The sides of a connection.
const (
	clientSide = iota
	brokerSide
)

func sideOf(isClient bool) int {
	if isClient {
		return clientSide
	}
	return brokerSide
}

// macAddresses are locally administered.
var macAddresses = [2][6]byte{clientSide: {2, 0, 0, 0, 0, 1}, brokerSide: {2, 0, 0, 0, 0, 2}}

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
	seq    [2]uint32 // by side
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

// flowOf returns the state of a connection. For a new one it makes up a client address from the connection's number,
// and writes a TCP handshake, so that Wireshark sees a complete conversation.
func (p *Writer) flowOf(connection uint32, at time.Time) *flow {
	f := p.flows[connection]
	if f == nil {
		f = &flow{client: netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 0, 1, byte(connection >> 14)}), uint16(49152+connection%16384)), seq: [2]uint32{1000, 9000}}
		p.flows[connection] = f
		p.packet(f, clientSide, flagSYN, at, nil)
		p.packet(f, brokerSide, flagSYN|flagACK, at, nil)
		p.packet(f, clientSide, flagACK, at, nil)
	}
	return f
}

// Open begins a connection, if it is new.
func (p *Writer) Open(connection uint32, at time.Time) { p.flowOf(connection, at) }

// Data writes bytes that a side of a connection sent.
//
// Bounds: packets of at most 1,460 bytes of them.
func (p *Writer) Data(connection uint32, fromClient bool, at time.Time, b []byte) {
	f, side := p.flowOf(connection, at), sideOf(fromClient)
	for len(b) > 0 {
		n := min(len(b), segment)
		p.packet(f, side, flagPSH|flagACK, at, b[:n])
		b = b[n:]
	}
}

// Close ends a side of a connection.
func (p *Writer) Close(connection uint32, fromClient bool, at time.Time) {
	f := p.flowOf(connection, at)
	p.packet(f, sideOf(fromClient), flagFIN|flagACK, at, nil)
	p.packet(f, sideOf(!fromClient), flagACK, at, nil)
}

// Flush writes what is buffered and returns the first error so far.
func (p *Writer) Flush() error {
	if p.err == nil {
		p.err = p.w.Flush()
	}
	return p.err
}

// packet writes one packet of a side, and advances the side's sequence number.
func (p *Writer) packet(f *flow, side int, flags byte, at time.Time, data []byte) {
	if p.err != nil {
		return
	}
	other := 1 - side
	from, to := f.client, p.broker
	if side == brokerSide {
		from, to = to, from
	}
	var ack uint32
	if flags&flagACK != 0 {
		ack = f.seq[other]
	}
	p.id++

	b := appendPacketHead(p.buf[:0], at, ethernetHead+ipHead+tcpHead+len(data))
	b = appendEthernet(b, macAddresses[side], macAddresses[other])
	b = appendIPv4(b, from.Addr(), to.Addr(), p.id, tcpHead+len(data))
	b = appendTCP(b, from, to, f.seq[side], ack, flags, data)
	p.buf = b
	_, p.err = p.w.Write(b)

	f.seq[side] += uint32(len(data))
	if flags&(flagSYN|flagFIN) != 0 {
		f.seq[side]++
	}
}

func appendPacketHead(b []byte, at time.Time, size int) []byte {
	b = binary.LittleEndian.AppendUint32(b, uint32(at.Unix()))
	b = binary.LittleEndian.AppendUint32(b, uint32(at.Nanosecond()))
	b = binary.LittleEndian.AppendUint32(b, uint32(size)) // all of it is kept
	return binary.LittleEndian.AppendUint32(b, uint32(size))
}

func appendEthernet(b []byte, from, to [6]byte) []byte {
	b = append(b, to[:]...)
	b = append(b, from[:]...)
	return binary.BigEndian.AppendUint16(b, etherTypeIPv4)
}

// appendIPv4 appends the header of RFC 791 for a TCP segment of a size.
func appendIPv4(b []byte, from, to netip.Addr, id uint16, size int) []byte {
	const version, typeOfService, unfragmented, timeToLive = 4, 0, 0, 64
	start := len(b)
	b = append(b, version<<4|ipHead/4, typeOfService)
	b = binary.BigEndian.AppendUint16(b, uint16(ipHead+size))
	b = binary.BigEndian.AppendUint16(b, id)
	b = binary.BigEndian.AppendUint16(b, unfragmented)
	b = append(b, timeToLive, protocolTCP)
	checksum := len(b)
	b = binary.BigEndian.AppendUint16(b, 0)
	b = append(b, from.AsSlice()...)
	b = append(b, to.AsSlice()...)
	binary.BigEndian.PutUint16(b[checksum:], ^sum(0, b[start:]))
	return b
}

// appendTCP appends a segment of RFC 9293.
func appendTCP(b []byte, from, to netip.AddrPort, seq, ack uint32, flags byte, data []byte) []byte {
	const window, urgentPointer = 0xFFFF, 0
	start := len(b)
	b = binary.BigEndian.AppendUint16(b, from.Port())
	b = binary.BigEndian.AppendUint16(b, to.Port())
	b = binary.BigEndian.AppendUint32(b, seq)
	b = binary.BigEndian.AppendUint32(b, ack)
	b = append(b, (tcpHead/4)<<4, flags)
	b = binary.BigEndian.AppendUint16(b, window)
	checksum := len(b)
	b = binary.BigEndian.AppendUint16(b, 0)
	b = binary.BigEndian.AppendUint16(b, urgentPointer)
	b = append(b, data...)
	binary.BigEndian.PutUint16(b[checksum:], ^sum(pseudoSum(from.Addr(), to.Addr(), len(b)-start), b[start:]))
	return b
}

// pseudoSum returns the checksum of the TCP pseudo-header.
func pseudoSum(from, to netip.Addr, size int) uint32 {
	return uint32(sum(0, append(from.AsSlice(), to.AsSlice()...))) + protocolTCP + uint32(size)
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
