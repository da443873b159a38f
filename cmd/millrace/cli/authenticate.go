package cli

import (
	"fmt"
	"net"
	"strings"

	"github.com/millrace-mq/millrace/internal/textfile"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/authn"
	"github.com/millrace-mq/millrace/protocol/scram"
)

// Authenticate logs in with the credentials of the flags, on a connection from Dial that has sent HELLO. answers
// reads the broker's responses.
//
// Errors: Unauthenticated without credentials; Denied for a token that would be sent in plaintext, or from the
// broker.
func (c *Call) Authenticate(conn net.Conn, answers *protocol.Reader) error {
	x := authn.Exchange(func(op protocol.Opcode, args []byte) ([]byte, error) { return roundTrip(conn, answers, op, args) })
	contents, err := c.readSecret()
	secret := textfile.FirstLine(contents)
	switch {
	case err != nil:
		return err
	case c.login.token != "" && secret != "":
		return x.Token(conn, func() (string, error) { return strings.TrimSpace(secret), nil })
	case secret == "":
		return &protocol.Error{Code: protocol.Unauthenticated, Detail: "the broker requires authentication; give --user NAME and --password-file FILE, or --token-file FILE"}
	}
	return x.Password(c.login.user, secret, new(scram.Cache))
}

// roundTrip sends a request and returns the body of its response.
func roundTrip(conn net.Conn, answers *protocol.Reader, op protocol.Opcode, args []byte) ([]byte, error) {
	var h protocol.Header
	h.PutRequest(op, 0, 0, 1, 0, 0, len(args))
	if _, err := conn.Write(append(h[:], args...)); err != nil {
		return nil, err
	}
	f, err := answers.Next()
	if err != nil {
		return nil, fmt.Errorf("AUTH: %w", err)
	}
	got := protocol.HeaderOf(f)
	if got.Magic() != protocol.MagicResponse || got.Status() != protocol.OK {
		e := &protocol.Error{}
		if err := e.Decode(got.Status(), f[protocol.HeaderSize:]); err != nil {
			return nil, err
		}
		return nil, e
	}
	return f[protocol.HeaderSize:], nil
}
