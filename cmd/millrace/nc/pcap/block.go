package pcap

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/bits"
	"slices"
	"time"
)

// The supported pcapng blocks (draft-ietf-opsawg-pcapng): section, interface, packet, and packet without a timestamp.
// Others are skipped.
const (
	blockSection   = 0x0A0D0D0A // the same in both byte orders
	blockInterface = 1
	blockSimple    = 3
	blockPacket    = 6

	sectionOrder = 0x1A2B3C4D

	blockHead     = 8                   // type and size; the size is repeated at the end
	maxBlock      = maxPacket + 64<<10  // of those that are read, bytes
	maxInterfaces = 1024                // of a section
	optionTime    = 9                   // timestamp resolution
	second        = uint64(time.Second) // in ns
)

// network is a capture interface of a section.
type network struct {
	link uint32
	unit uint64 // timestamp units per second
}

// block returns the next packet of a pcapng file with its time. On the way it handles the blocks that begin a section
// or describe a capture interface, which give packets their link type and time unit. A simple packet block has no time,
// and belongs to the first interface.
func (p *Reader) block() ([]byte, time.Time, error) {
	for {
		kind, body, err := p.nextBlock()
		if err != nil {
			return nil, time.Time{}, err
		}
		switch {
		case kind == blockSection:
			p.networks = p.networks[:0]
		case kind == blockInterface:
			err = p.addNetwork(body)
		case kind == blockPacket && len(body) >= 20:
			// The body has the interface, the two halves of the timestamp, the captured and the original length, and
			// the data.
			i, n := p.order.Uint32(body), p.order.Uint32(body[12:])
			if uint64(i) >= uint64(len(p.networks)) || uint64(n) > uint64(len(body)-20) {
				return nil, time.Time{}, fmt.Errorf("%w: packet of %d bytes from interface %d", ErrFormat, n, i)
			}
			p.link = p.networks[i].link
			return body[20 : 20+n], p.networks[i].time(uint64(p.order.Uint32(body[4:]))<<32 | uint64(p.order.Uint32(body[8:]))), nil
		case kind == blockSimple && len(body) >= 4 && len(p.networks) > 0:
			p.link = p.networks[0].link
			n := min(int(p.order.Uint32(body)), len(body)-4) // the capture may be truncated
			return body[4 : 4+n], time.Time{}, nil
		case kind == blockPacket, kind == blockSimple:
			err = fmt.Errorf("%w: a packet without an interface", ErrFormat)
		}
		if err != nil {
			return nil, time.Time{}, err
		}
	}
}

// nextBlock reads a block. The body is empty for unsupported blocks, and otherwise valid until the next call.
func (p *Reader) nextBlock() (kind uint32, body []byte, err error) {
	h, err := p.r.Peek(blockHead + 4)
	if len(h) == 0 && errors.Is(err, io.EOF) {
		return 0, nil, io.EOF
	}
	if err != nil {
		return 0, nil, fmt.Errorf("%w: ends inside a block header", ErrFormat)
	}
	// A section's header gives the byte order of all blocks in that section.
	if binary.LittleEndian.Uint32(h) == blockSection {
		switch uint32(sectionOrder) {
		case binary.LittleEndian.Uint32(h[blockHead:]):
			p.order = binary.LittleEndian
		case binary.BigEndian.Uint32(h[blockHead:]):
			p.order = binary.BigEndian
		default:
			return 0, nil, fmt.Errorf("%w: a section with an unknown byte order", ErrFormat)
		}
	}
	kind, size := p.order.Uint32(h), p.order.Uint32(h[4:])
	if size < blockHead+4 || size%4 != 0 {
		return 0, nil, fmt.Errorf("%w: block of %d bytes", ErrFormat, size)
	}
	if kind != blockInterface && kind != blockPacket && kind != blockSimple {
		if n, err := io.CopyN(io.Discard, p.r, int64(size)); err != nil {
			return 0, nil, fmt.Errorf("%w: ends %d bytes into a block of %d", ErrFormat, n, size)
		}
		return kind, nil, nil
	}
	if size > maxBlock {
		return 0, nil, fmt.Errorf("%w: block of %d bytes, at most %d", ErrFormat, size, maxBlock)
	}
	p.buf = slices.Grow(p.buf[:0], int(size))[:size]
	if _, err := io.ReadFull(p.r, p.buf); err != nil {
		return 0, nil, fmt.Errorf("%w: ends inside a block", ErrFormat)
	}
	return kind, p.buf[blockHead : size-4], nil
}

// addNetwork parses the description of a capture interface: its link type, and the unit of its timestamps, which is a
// power of 10 or of 2 and by default a microsecond.
func (p *Reader) addNetwork(body []byte) error {
	if len(body) < 8 || len(p.networks) == maxInterfaces {
		return fmt.Errorf("%w: interface %d, described in %d bytes", ErrFormat, len(p.networks), len(body))
	}
	n := network{uint32(p.order.Uint16(body)), 1_000_000}
	// Each option has a code, a size, and a value that is padded to 4 bytes. Code 0 ends the list.
	for o := body[8:]; len(o) >= 4; {
		code, size := p.order.Uint16(o), int(p.order.Uint16(o[2:]))
		if o = o[4:]; code == 0 || size > len(o) {
			break
		}
		if code == optionTime && size == 1 {
			// The option gives an exponent: a second has 10^exponent timestamp units. If the high bit is set, the other bits are
			// the exponent, and the base is 2.
			switch exponent := o[0]; {
			case exponent < 20:
				n.unit = 1
				for range exponent {
					n.unit *= 10
				}
			case exponent >= 0x80 && exponent < 0x80+64:
				n.unit = 1 << (exponent - 0x80)
			default:
				return fmt.Errorf("%w: time unit %#02x", ErrFormat, exponent)
			}
		}
		o = o[min((size+3)&^3, len(o)):]
	}
	p.networks = append(p.networks, n)
	return nil
}

// time converts a packet's timestamp, in units since 1970.
func (n network) time(count uint64) time.Time {
	high, low := bits.Mul64(count%n.unit, second)
	nanos, _ := bits.Div64(high, low, n.unit)
	return time.Unix(int64(count/n.unit), int64(nanos)).UTC()
}
