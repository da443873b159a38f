package socket

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
	"io"
	"net"
	"net/netip"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const (
	proxyV4    = proxySignature + "\x21\x11\x00\x0c\xcb\x00\x71\x07\x7f\x00\x00\x01\x0f\xa0\x1d\xe6"
	proxyV6    = proxySignature + "\x21\x21\x00\x26\x20\x01\x0d\xb8\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x01\x20\x01\x0d\xb8\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x02\x0f\xa0\x1d\xe6\x04\x00"
	proxyLocal = proxySignature + "\x20\x00\x00\x00"
)

func TestProxyHeaderIsReadAndNothingAfterIt(t *testing.T) {
	for text, want := range map[string]string{proxyV4: "203.0.113.7:4000", proxyV6: "[2001:db8::1]:4000", proxyLocal: "invalid AddrPort", proxySignature + "\x21\x31\x00\x02ab": "invalid AddrPort"} {
		r := strings.NewReader(text + "rest")
		got, err := ReadProxy(r)
		require.NoError(t, err)
		require.Equal(t, want, got.String())
		rest, err := io.ReadAll(r)
		require.NoError(t, err)
		require.Equal(t, "rest", string(rest))
		for cut := range text {
			_, err := ReadProxy(strings.NewReader(text[:cut]))
			require.Error(t, err)
		}
	}
	for name, bad := range map[string]string{
		"version 1": "PROXY TCP4 203.0.113.7 127.0.0.1 4000 7654\r\n",
		"version 3": proxySignature + "\x31\x11\x00\x00",
		"command":   proxySignature + "\x22\x11\x00\x00",
		"short":     proxySignature + "\x21\x11\x00\x0bxxxxxxxxxxx",
		"long":      proxySignature + "\x21\x11\xff\xff",
	} {
		_, err := ReadProxy(strings.NewReader(bad + strings.Repeat("x", 70_000)))
		require.ErrorIs(t, err, errProxy, name)
	}
}

func FuzzReadProxy(f *testing.F) {
	f.Add([]byte(proxyV4))
	f.Add([]byte(proxyV6))
	f.Add([]byte(proxyLocal))
	f.Fuzz(func(t *testing.T, b []byte) {
		r := bytes.NewReader(b)
		if _, err := ReadProxy(r); err == nil {
			require.LessOrEqual(t, len(b)-r.Len(), proxyHead+maxProxyBody)
		}
	})
}

func TestProxyFamiliesAndTransportsFollowTheSpecification(t *testing.T) {
	block := "\x00\xd8" + strings.Repeat("\x01", 216) // large enough for every family
	for b := range 256 {
		field := string([]byte{byte(b)})
		from, err := ReadProxy(strings.NewReader(proxySignature + "\x20" + field + block))
		require.NoError(t, err, "LOCAL ignores 0x%02x", b)
		require.False(t, from.IsValid())

		from, err = ReadProxy(strings.NewReader(proxySignature + "\x21" + field + block))
		if b>>4 > 3 || b&0xF > 2 {
			require.ErrorIs(t, err, errProxy, "0x%02x", b)
			continue
		}
		require.NoError(t, err, "0x%02x", b)
		require.Equal(t, b == 0x11 || b == 0x21, from.IsValid(), "0x%02x", b)
	}
}

func TestProxyChecksumIsVerified(t *testing.T) {
	// A padding TLV of 2,000 bytes, the checksum, and an empty TLV.
	header := []byte(proxySignature + "\x21\x11\x07\xe9" + proxyV4[proxyHead:] + "\x04\x07\xd0" + strings.Repeat("p", 2000) + "\x03\x00\x04\x00\x00\x00\x00\x04\x00\x00")
	binary.BigEndian.PutUint32(header[len(header)-7:], crc32.Checksum(header, crc32.MakeTable(crc32.Castagnoli)))
	from, err := ReadProxy(bytes.NewReader(header))
	require.NoError(t, err)
	require.Equal(t, "203.0.113.7:4000", from.String())

	header[proxyHead] ^= 1
	_, err = ReadProxy(bytes.NewReader(header))
	require.ErrorContains(t, err, "checksum")
	_, err = ReadProxy(strings.NewReader(proxySignature + "\x21\x11\x00\x11" + proxyV4[proxyHead:] + "\x03\x00\x04ab"))
	require.ErrorContains(t, err, "malformed checksum")
}

func TestProxyVersionOneIsRefusedByName(t *testing.T) {
	_, err := ReadProxy(strings.NewReader("PROXY TCP4 203.0.113.7 127.0.0.1 4000 7654\r\n"))
	require.ErrorContains(t, err, "version 1")
}

func TestProxyLinkLocalAddressMatchesItsPrefix(t *testing.T) {
	ours, theirs := net.Pipe()
	defer ours.Close()
	go theirs.Write([]byte(proxyV4))
	from, err := ProxiedFrom(ours, netip.MustParseAddr("fe80::1%eth0"), []netip.Prefix{netip.MustParsePrefix("fe80::/10")})
	require.NoError(t, err)
	require.Equal(t, "203.0.113.7:4000", from.String())
}
