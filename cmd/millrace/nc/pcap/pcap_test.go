package pcap

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

var at = time.Date(2026, 11, 30, 10, 0, 0, 1000, time.UTC)

func sample(t testing.TB) []byte {
	t.Helper()
	var b bytes.Buffer
	w := NewWriter(&b, 7654)
	w.Open(3, at)
	w.Data(3, true, at, []byte("ask"))
	w.Data(3, false, at.Add(time.Millisecond), bytes.Repeat([]byte("answer "), 1000))
	w.Data(20000, true, at, []byte("other"))
	w.Close(3, true, at)
	w.Close(3, false, at)
	require.NoError(t, w.Flush())
	return b.Bytes()
}

type talk struct {
	connection uint32
	client     bool
}

func read(b []byte) (said map[talk]string, stats Stats, err error) {
	r, err := NewReader(bytes.NewReader(b))
	if err != nil {
		return nil, Stats{}, err
	}
	r.Port = 7654
	said = map[talk]string{}
	for {
		d, err := r.Next()
		if err != nil {
			if errors.Is(err, io.EOF) {
				err = nil
			}
			return said, r.Stats, err
		}
		said[talk{d.Connection, d.FromClient}] += string(d.Bytes)
	}
}

// packets cuts a capture into its header and its packets.
func packets(b []byte) (head []byte, list [][]byte) {
	head, b = b[:fileHead], b[fileHead:]
	for len(b) > 0 {
		n := packetHead + int(binary.LittleEndian.Uint32(b[8:]))
		list = append(list, b[:n])
		b = b[n:]
	}
	return head, list
}

func TestCaptureRoundTrip(t *testing.T) {
	b := sample(t)
	said, stats, err := read(b)
	require.NoError(t, err)
	want := map[talk]string{{0, true}: "ask", {0, false}: string(bytes.Repeat([]byte("answer "), 1000)), {1, true}: "other"}
	require.Equal(t, want, said)
	require.Equal(t, 2, stats.Flows)
	require.Zero(t, stats.Lost+stats.Other)

	head, list := packets(b)
	mixed := bytes.Clone(head)
	for _, i := range rand.New(rand.NewPCG(1, 2)).Perm(len(list) - 3) { // shuffled and duplicated after the handshake
		mixed = append(append(mixed, list[i+3]...), list[i+3]...)
	}
	said, _, err = read(append(append(append([]byte{}, head...), bytes.Join(list[:3], nil)...), mixed[fileHead:]...))
	require.NoError(t, err)
	require.Equal(t, want[talk{0, false}], said[talk{0, false}])
	require.Equal(t, "ask", said[talk{0, true}])

	lost := bytes.Clone(head)
	for i, p := range list {
		if i != 4 { // the first packet of the response
			lost = append(lost, p...)
		}
	}
	said, stats, err = read(lost)
	require.NoError(t, err)
	require.EqualValues(t, segment, stats.Lost)
	require.Equal(t, want[talk{0, false}][segment:], said[talk{0, false}])
}

// In every packet, the sum of the bytes and their checksum is all ones.
func TestChecksumsAreValid(t *testing.T) {
	_, list := packets(sample(t))
	for _, p := range list {
		ip := p[packetHead+ethernetHead:]
		require.EqualValues(t, 0xFFFF, sum(0, ip[:ipHead]))
		pseudo := append(bytes.Clone(ip[12:20]), 0, 6, byte((len(ip)-ipHead)>>8), byte(len(ip)-ipHead)) // RFC 9293
		require.EqualValues(t, 0xFFFF, sum(0, append(pseudo, ip[ipHead:]...)))
		require.EqualValues(t, len(ip), binary.BigEndian.Uint16(ip[2:]))
	}
	require.EqualValues(t, 0xddf2, sum(0, []byte{0x00, 0x01, 0xf2, 0x03, 0xf4, 0xf5, 0xf6, 0xf7}), "the example of RFC 1071")
}

// This includes packets that only partly overlap earlier ones.
func TestRetransmittedBytesCountOnce(t *testing.T) {
	var b bytes.Buffer
	w := NewWriter(&b, 7654)
	w.Data(1, true, at, []byte("abc"))
	w.flows[1].seq[0] -= 2
	w.Data(1, true, at, []byte("bcd"))
	w.flows[1].seq[0] -= 4
	w.Data(1, true, at, []byte("abcd"))
	w.Data(1, true, at, []byte("e"))
	require.NoError(t, w.Flush())
	said, stats, err := read(b.Bytes())
	require.NoError(t, err)
	require.Equal(t, map[talk]string{{0, true}: "abcde"}, said)
	require.Zero(t, stats.Lost)
}

func TestOtherFilesAreRefused(t *testing.T) {
	b := sample(t)
	for n := range len(b) {
		_, _, err := read(b[:n])
		if err != nil {
			require.ErrorIs(t, err, ErrFormat)
		}
	}
	wrong := bytes.Clone(b)
	wrong[20] = 99
	_, _, err := read(wrong)
	require.ErrorContains(t, err, "link type 99")
	wrong = bytes.Clone(b)
	binary.LittleEndian.PutUint32(wrong[fileHead+8:], maxPacket+1)
	_, _, err = read(wrong)
	require.ErrorContains(t, err, "at most")
	_, _, err = read([]byte("\x0a\x0d\x0d\x0a no byte order is this"))
	require.ErrorIs(t, err, ErrFormat)
}

// byteOrder is big or little endian.
type byteOrder interface {
	binary.ByteOrder
	binary.AppendByteOrder
}

// inBlocks converts a capture to pcapng with options and unrelated blocks, as Wireshark writes it.
func inBlocks(b []byte, order byteOrder) []byte {
	var out []byte
	u16, u32 := func(v uint16) { out = order.AppendUint16(out, v) }, func(v uint32) { out = order.AppendUint32(out, v) }
	block := func(kind uint32, body func()) {
		begin := len(out)
		u32(kind)
		u32(0)
		body()
		out = append(out, make([]byte, -len(out)&3)...)
		size := uint32(len(out) - begin + 4)
		order.PutUint32(out[begin+4:], size)
		u32(size)
	}
	block(blockSection, func() { u32(sectionOrder); u16(1); u16(0); u32(^uint32(0)); u32(^uint32(0)) })
	block(blockInterface, func() { u16(147); u16(0); u32(0) }) // one that is unknown
	block(blockInterface, func() {
		u16(linkEthernet)
		u16(0)
		u32(0)
		u16(2) // its name
		u16(2)
		out = append(out, "lo\x00\x00"...)
		u16(optionTime)
		u16(1)
		out = append(out, 9, 0, 0, 0)
		u32(0)
	})
	block(4, func() { out = append(out, "names of addresses"...) })
	_, list := packets(b)
	for _, packet := range list {
		ns := uint64(binary.LittleEndian.Uint32(packet))*uint64(time.Second) + uint64(binary.LittleEndian.Uint32(packet[4:]))
		block(blockPacket, func() {
			u32(1)
			u32(uint32(ns >> 32))
			u32(uint32(ns))
			u32(uint32(len(packet) - packetHead))
			u32(uint32(len(packet) - packetHead))
			out = append(out, packet[packetHead:]...)
		})
	}
	block(blockPacket, func() {
		u32(0)
		u32(0)
		u32(0)
		u32(4)
		u32(4)
		out = append(out, "none"...)
	})
	return out
}

func TestCapturesOfWiresharkAreRead(t *testing.T) {
	b := sample(t)
	want, _, err := read(b)
	require.NoError(t, err)
	for _, order := range []byteOrder{binary.LittleEndian, binary.BigEndian} {
		blocks := inBlocks(b, order)
		require.True(t, IsCapture(blocks))
		said, stats, err := read(blocks)
		require.NoError(t, err)
		require.Equal(t, want, said)
		require.EqualValues(t, 1, stats.Other)
		r, err := NewReader(bytes.NewReader(blocks))
		require.NoError(t, err)
		first, err := r.Next()
		require.NoError(t, err)
		require.Equal(t, at, first.At)
		for n := range len(blocks) {
			if _, _, err := read(blocks[:n]); err != nil {
				require.ErrorIs(t, err, ErrFormat)
			}
		}
	}
	require.Equal(t, time.Unix(3, 500_000_000).UTC(), network{unit: 1 << 40}.time(7<<39))
}

func FuzzReader(f *testing.F) {
	b := sample(f)
	f.Add(b)
	f.Add(b[:fileHead+100])
	f.Add(inBlocks(b, binary.LittleEndian))
	f.Fuzz(func(t *testing.T, b []byte) {
		said, _, _ := read(b)
		n := 0
		for _, s := range said {
			n += len(s)
		}
		require.LessOrEqual(t, n, len(b))
	})
}
