package cli

import (
	"crypto/rand"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"fmt"
	"net"

	"github.com/millrace-mq/millrace/internal/base/textfile"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/scram"
)

// Authenticate logs in with the credentials of the flags, on a connection from Dial that has sent HELLO. answers
// reads the broker's responses.
//
// Errors: Unauthenticated without credentials; Denied for a token that would be sent in plaintext, or from the
// broker.
func (c *Call) Authenticate(conn net.Conn, answers *protocol.Reader) error {
	l := &exchange{conn, answers}
	contents, err := c.readSecret()
	secret := textfile.FirstLine(contents)
	_, private := l.conn.(*tls.Conn)
	switch {
	case err != nil:
		return err
	case c.login.token != "" && secret != "":
		if peer, ok := l.conn.RemoteAddr().(*net.TCPAddr); ok && !peer.IP.IsLoopback() && !private {
			return &protocol.Error{Code: protocol.Denied, Detail: "a token cannot be sent over an unencrypted network connection", Hint: "use TLS, or a password"}
		}
		_, err := l.step(access.MechanismToken, secret)
		return err
	case secret == "":
		return &protocol.Error{Code: protocol.Unauthenticated, Detail: "the broker requires authentication; give --user NAME and --password-file FILE, or --token-file FILE"}
	}
	for _, password := range textfile.Passwords(contents) {
		if len(password) > scram.MaxPassword && password != secret {
			continue
		}
		if err = l.provePassword(c.login.user, password); !errors.Is(err, protocol.Unauthenticated) {
			break
		}
	}
	return err
}

// provePassword runs one SCRAM exchange.
func (l *exchange) provePassword(user, password string) error {
	var nonce [scram.NonceSize]byte
	if _, err := rand.Read(nonce[:]); err != nil {
		return err
	}
	x, err := scram.NewClient(user, password, base64.StdEncoding.EncodeToString(nonce[:]))
	if err != nil {
		return err
	}
	reply, err := l.step(scram.Mechanism, x.First())
	if err != nil {
		return err
	}
	final, err := x.Final(reply.Data)
	if err != nil {
		return err
	}
	if reply, err = l.step(scram.Mechanism, final); err != nil {
		return err
	}
	return x.Verify(reply.Data)
}

// exchange is a connection that authenticates.
type exchange struct {
	conn net.Conn
	r    *protocol.Reader
}

// step sends one AUTH and reads its answer.
func (l *exchange) step(mechanism, data string) (reply access.AuthReply, err error) {
	args := (&access.Auth{Mechanism: mechanism, Data: data}).AppendTo(nil)
	var h protocol.Header
	h.PutRequest(protocol.OpAuth, 0, 0, 1, 0, 0, len(args))
	if _, err := l.conn.Write(append(h[:], args...)); err != nil {
		return reply, err
	}
	f, err := l.r.Next()
	if err != nil {
		return reply, fmt.Errorf("AUTH: %w", err)
	}
	got := protocol.HeaderOf(f)
	if got.Magic() != protocol.MagicResponse || got.Status() != protocol.OK {
		e := &protocol.Error{}
		if err := e.Decode(got.Status(), f[protocol.HeaderSize:]); err != nil {
			return reply, err
		}
		return reply, e
	}
	return reply, reply.Decode(f[protocol.HeaderSize:])
}
