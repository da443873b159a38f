package socket

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"errors"
	"io"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/tlsio"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

// tlsPair is a TLS connection in memory whose client's records reach the server only through deliver.
type tlsPair struct {
	t        *testing.T
	server   *TLSConn
	client   *tls.Conn
	wire     divertedConn
	records  bytes.Buffer // what the client has written
	keyLog   strings.Builder
	notified atomic.Bool
	secret   []byte // of the client's current key, for seal
	sequence byte
}

type divertedConn struct {
	*memnet.Conn
	to io.Writer
}

func (c *divertedConn) Write(p []byte) (int, error) { return c.to.Write(p) }

func connectInMemory(t *testing.T) (*memnet.Conn, net.Conn) {
	l, err := memnet.Listen("127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()
	near, err := memnet.Dial(t.Context(), "tcp", l.Addr().String())
	require.NoError(t, err)
	far, err := l.Accept()
	require.NoError(t, err)
	return near.(*memnet.Conn), far
}

func withTLS(t *testing.T, version uint16, test func(*testing.T, *tlsPair)) {
	synctest.Test(t, func(t *testing.T) {
		key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
		cert, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{}, &x509.Certificate{}, key.Public(), key)
		require.NoError(t, err)
		near, far := connectInMemory(t)
		require.NoError(t, near.SetReadBuffer(100)) // also the handshake meets a full socket
		p := &tlsPair{t: t, wire: divertedConn{near, near}}
		p.server = TLSServer(far, &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{cert}, PrivateKey: key}}}, nil).(*TLSConn)
		p.client = tls.Client(&p.wire, &tls.Config{InsecureSkipVerify: true, MaxVersion: version, KeyLogWriter: &p.keyLog})
		done := make(chan error)
		go func() { done <- p.client.Handshake() }()
		require.NoError(t, p.server.HandshakeContext(t.Context()))
		require.NoError(t, <-done)
		p.wire.to = &p.records
		p.watch()
		test(t, p)
	})
}

func withEachVersion(t *testing.T, test func(*testing.T, *tlsPair)) {
	for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
		t.Run(tls.VersionName(version), func(t *testing.T) { withTLS(t, version, test) })
	}
}

func (p *tlsPair) watch() { p.server.Notify(func() { p.notified.Store(true) }) }

// encrypt returns a record for each text.
func (p *tlsPair) encrypt(texts ...string) []byte {
	for _, text := range texts {
		_, err := io.WriteString(p.client, text)
		require.NoError(p.t, err)
	}
	defer p.records.Reset()
	return slices.Clone(p.records.Bytes())
}

func (p *tlsPair) deliver(parts ...[]byte) {
	_, err := p.wire.Conn.Write(slices.Concat(parts...))
	require.NoError(p.t, err)
}

// poll reads as a publish loop does: once for each notification.
func (p *tlsPair) poll() (text string, err error) {
	buf := make([]byte, 4)
	for err == nil && p.notified.Swap(false) {
		var n int
		n, err = p.server.ReadNow(buf)
		text += string(buf[:n])
	}
	return text, err
}

func (p *tlsPair) requireInput(want string) {
	p.t.Helper()
	text, err := p.poll()
	require.NoError(p.t, err)
	require.Equal(p.t, want, text)
}

// Content types of records.
const (
	handshakeRecord = 22
	dataRecord      = 23
)

// expand is HKDF-Expand-Label of the client's secret (RFC 8446, section 7.1).
func (p *tlsPair) expand(label string, size byte) []byte {
	if p.client.ConnectionState().CipherSuite != tls.TLS_AES_128_GCM_SHA256 {
		p.t.Skip("this processor prefers another cipher")
	}
	if p.secret == nil {
		fields := strings.Fields(p.keyLog.String())
		secret, err := hex.DecodeString(fields[slices.Index(fields, "CLIENT_TRAFFIC_SECRET_0")+2])
		require.NoError(p.t, err)
		p.secret = secret
	}
	label = "tls13 " + label
	key, err := hkdf.Expand(sha256.New, p.secret, string([]byte{0, size, byte(len(label))})+label+"\x00", int(size))
	require.NoError(p.t, err)
	return key
}

// seal returns a short TLS 1.3 record. It replaces encrypt for messages that crypto/tls never sends first.
func (p *tlsPair) seal(contentType byte, content string) []byte {
	block, err := aes.NewCipher(p.expand("key", 16))
	require.NoError(p.t, err)
	gcm, err := cipher.NewGCM(block)
	require.NoError(p.t, err)
	nonce := p.expand("iv", 12)
	nonce[11] ^= p.sequence
	p.sequence++
	header := []byte{dataRecord, 3, 3, 0, byte(len(content) + 1 + gcm.Overhead())}
	return append(header, gcm.Seal(nil, nonce, append([]byte(content), contentType), header)...)
}

// updateKey returns a KeyUpdate that requests a reply, split into two records.
func (p *tlsPair) updateKey() []byte {
	records := slices.Concat(p.seal(handshakeRecord, "\x18\x00"), p.seal(handshakeRecord, "\x00\x01\x01"))
	p.secret, p.sequence = p.expand("traffic upd", sha256.Size), 0
	return records
}

func (p *tlsPair) deliverBytewise(records []byte) {
	for b := range slices.Chunk(records, 1) {
		p.requireInput("")
		p.deliver(b)
	}
}

func TestTLSReadsPartialRecords(t *testing.T) {
	withEachVersion(t, func(t *testing.T, p *tlsPair) {
		p.deliverBytewise(p.encrypt("longer than the buffer"))
		p.requireInput("longer than the buffer")
	})
}

func TestTLSAnnouncesInputThatAReadLeftBehind(t *testing.T) {
	withEachVersion(t, func(t *testing.T, p *tlsPair) {
		for _, later := range []string{"", "d"} {
			p.requireInput("")
			p.server.Notify(nil)
			p.deliver(p.encrypt("ab", "c"))
			_, err := p.server.Read(make([]byte, 1))
			require.NoError(t, err)
			p.deliver(p.encrypt(later))
			p.watch()
			p.requireInput("bc" + later)
		}
	})
}

func TestTLSReadsTinyRecordsInSeveralCalls(t *testing.T) {
	withEachVersion(t, func(t *testing.T, p *tlsPair) {
		text := strings.Repeat("abc", 500)
		p.deliver(p.encrypt(strings.Split(text, "")...))
		p.notified.Store(false)
		n, err := p.server.ReadNow(make([]byte, len(text)))
		require.NoError(t, err)
		require.Less(t, n, len(text))
		p.requireInput(text[n:])
	})
}

func TestTLSReturnsDataBeforeTheCloseAlert(t *testing.T) {
	withEachVersion(t, func(t *testing.T, p *tlsPair) {
		data := p.encrypt("a")
		require.NoError(t, p.client.CloseWrite())
		require.NoError(t, p.wire.SetWriteDeadline(time.Time{}))
		p.deliver(data, p.records.Bytes())
		text, err := p.poll()
		require.Equal(t, "a", text)
		require.ErrorIs(t, err, io.EOF)
	})
}

func TestTLSAnswersADamagedRecordWithAnAlert(t *testing.T) {
	withEachVersion(t, func(t *testing.T, p *tlsPair) {
		records := p.encrypt("a", "b")
		records[len(records)-1]++
		p.deliver(records)
		text, err := p.poll()
		require.Equal(t, "a", text)
		require.ErrorContains(t, err, "bad record MAC")
		_, err = p.client.Read(make([]byte, 1))
		require.ErrorContains(t, err, "remote error: tls: bad record MAC")
	})
}

func TestTLSReadsNothingAfterAnUnexpectedMessage(t *testing.T) {
	withTLS(t, tls.VersionTLS13, func(t *testing.T, p *tlsPair) {
		const helloRequest = "\x00\x00\x00\x00"
		p.deliver(p.seal(dataRecord, "a"), p.seal(handshakeRecord, helloRequest), p.seal(dataRecord, "b"))
		n, err := p.server.ReadNow(make([]byte, 4))
		require.NoError(t, err)
		require.Equal(t, 1, n)
		_, err = p.server.Read(make([]byte, 4))
		require.ErrorContains(t, err, "unexpected handshake message")
	})
}

// writeAndClose writes in the background until the socket is full, and returns a function that reads it all.
func (p *tlsPair) writeAndClose(data []byte) (receive func() []byte) {
	done := make(chan error, 1)
	go func() {
		_, err := p.server.Write(data)
		done <- errors.Join(err, p.server.CloseWrite())
	}()
	synctest.Wait()
	return func() []byte {
		got, err := io.ReadAll(p.client)
		require.NoError(p.t, err)
		require.NoError(p.t, <-done)
		return got
	}
}

func TestTLSContinuesAWriteToAFullSocket(t *testing.T) {
	// With 65 bytes, only the close alert does not fit.
	for size, room := range map[int]int{65: 100, 200: 100, 3 * tlsio.MaxRecord: tlsio.MaxRecord + 1000} {
		withEachVersion(t, func(t *testing.T, p *tlsPair) {
			require.NoError(t, p.wire.SetReadBuffer(room))
			data := bytes.Repeat([]byte("abcdefg"), size)[:size]
			n, err := p.server.WriteNow(data)
			require.NoError(t, err)
			require.Less(t, n, room)
			receive := p.writeAndClose(data[n:])
			require.Equal(t, data, receive())
		})
	}
}

func TestTLSUpdatesKeysWhileAWriteIsBlocked(t *testing.T) {
	withTLS(t, tls.VersionTLS13, func(t *testing.T, p *tlsPair) {
		records := append(p.updateKey(), p.seal(dataRecord, "a")...)
		data := make([]byte, 2*tlsio.MaxRecord)
		receive := p.writeAndClose(data)
		p.deliverBytewise(records)
		p.requireInput("a")
		require.Equal(t, data, receive())
	})
}

func TestTLSBoundsUnreadRepliesToKeyUpdates(t *testing.T) {
	withTLS(t, tls.VersionTLS13, func(t *testing.T, p *tlsPair) {
		_, err := p.server.WriteNow(make([]byte, tlsio.MaxRecord))
		for err == nil {
			require.LessOrEqual(t, len(p.server.transport.unsent), maxUnsent)
			p.deliver(p.updateKey(), p.seal(dataRecord, "a"))
			_, err = p.poll()
		}
		require.Greater(t, len(p.server.transport.unsent), maxUnsent-100, "the connection fails only at the limit")
	})
}

func TestTLSBoundsRepliesToKeyUpdatesDuringABatch(t *testing.T) {
	withTLS(t, tls.VersionTLS13, func(t *testing.T, p *tlsPair) {
		p.deliver(p.seal(dataRecord, "a"))
		p.writeAndClose(make([]byte, tlsio.BatchBytes))
		defer p.wire.Close()
		var err error
		for range 2000 {
			p.deliver(p.updateKey(), p.seal(dataRecord, "a"))
			if _, err = p.poll(); err != nil {
				break
			}
		}
		require.Error(t, err)
	})
}

func TestTLSAnnouncesWhatWasReadAhead(t *testing.T) {
	withEachVersion(t, func(t *testing.T, p *tlsPair) {
		text := strings.Repeat("abcdefg", 10_000)
		p.deliver(p.encrypt(text))
		first := make([]byte, len(text)-2*tlsio.MaxRecord)
		_, err := io.ReadFull(p.server, first)
		require.NoError(t, err)
		p.requireInput(text[len(first):])
	})
}

func TestTLSReportsProgressWithinABatch(t *testing.T) {
	withEachVersion(t, func(t *testing.T, p *tlsPair) {
		var reports atomic.Int32
		p.server.OnProgress(func() { reports.Add(1) })
		receive := p.writeAndClose(make([]byte, tlsio.BatchBytes))
		before := reports.Load()
		_, err := io.CopyN(io.Discard, p.client, progressBytes+tlsio.MaxRecord)
		require.NoError(t, err)
		require.Greater(t, reports.Load(), before)
		receive()
	})
}
