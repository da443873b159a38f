// Package authn is the client's side of authentication, for the Go client and for commands that use raw connections.
package authn

import (
	"crypto/rand"
	"crypto/tls"
	"encoding/base64"
	"net"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/scram"
)

// FeatureCredentials in HELLO says that the client has a password or token. The broker may then ask for AUTH although
// the client's certificate names a user, and may end it after the first step, with the login of that user.
const FeatureCredentials uint64 = 1 << 62

// Exchange sends a request on a connection that has sent HELLO, and returns the body of the response.
type Exchange func(op protocol.Opcode, args []byte) ([]byte, error)

// Token authenticates with the token that read returns. nc is the connection of the exchange.
//
// Errors: Denied if the token would leave this machine over unencrypted TCP; the application is responsible for other
// transports.
func (x Exchange) Token(nc net.Conn, read func() (string, error)) error {
	return x.Bearer(nc, access.MechanismToken, read)
}

// Bearer authenticates with a mechanism whose only message contains a token, which read returns. Anyone who sees a
// token can use it, so it is refused with Denied, before it is read, if nc is unencrypted TCP to another machine.
func (x Exchange) Bearer(nc net.Conn, mechanism string, read func() (string, error)) error {
	_, encrypted := nc.(*tls.Conn)
	if peer, tcp := nc.RemoteAddr().(*net.TCPAddr); tcp && !encrypted && !peer.IP.IsLoopback() {
		return &protocol.Error{Code: protocol.Denied, Detail: "a token cannot be sent over an unencrypted network connection", Hint: "use TLS, or a password"}
	}
	token, err := read()
	if err != nil {
		return err
	}
	reply, err := x.step(mechanism, token)
	if err == nil && !reply.Done {
		err = &protocol.Error{Code: protocol.BadFrame, Detail: "AUTH: the token exchange did not complete"}
	}
	return err
}

// Password authenticates with SCRAM, and verifies the server's proof in turn. It starts with SHA-256, and starts again
// with SHA-512 if the server asks for that. The logins of one client share keys.
//
// Errors: Denied if the broker cannot prove that it knows the password.
func (x Exchange) Password(user, password string, keys *scram.Cache) error {
	var nonce [scram.NonceSize]byte
	if _, err := rand.Read(nonce[:]); err != nil {
		return err
	}
	proof, err := keys.NewClient(user, password, base64.StdEncoding.EncodeToString(nonce[:]))
	if err != nil {
		return err
	}
	mechanism := scram.Mechanism
	reply, err := x.step(mechanism, proof.First())
	// See FeatureCredentials. This weakens nothing, since a broker can also leave out AUTH altogether.
	if err == nil && reply.Done && reply.Data == "" {
		return nil
	}
	if err == nil && reply.User == scram.Mechanism512 { // Kafka's tools have set the password
		mechanism = scram.Mechanism512
		proof.UseSHA512()
		reply, err = x.step(mechanism, proof.First())
	}
	if err != nil {
		return err
	}
	final, err := proof.Final(reply.Data)
	if err != nil {
		return err
	}
	if reply, err = x.step(mechanism, final); err != nil {
		return err
	}
	if !reply.Done {
		return &protocol.Error{Code: protocol.BadFrame, Detail: "AUTH: the SCRAM exchange did not complete"}
	}
	return proof.Verify(reply.Data)
}

// step sends one AUTH request with a message of the given mechanism, and decodes the broker's reply. A token needs one
// such step, and SCRAM two.
func (x Exchange) step(mechanism, data string) (reply access.AuthReply, err error) {
	b, err := x(protocol.OpAuth, (&access.Auth{Mechanism: mechanism, Data: data}).AppendTo(nil))
	if err == nil {
		err = reply.Decode(b)
	}
	return reply, err
}
