package client

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/internal/textfile"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/scram"
)

// TLS encrypts connections with TLS 1.3 or later. The broker's certificate is verified against the host in
// the address, or cfg.ServerName. For a client certificate, set cfg.Certificates or
// cfg.GetClientCertificate. A nil cfg uses the system's root certificates.
func TLS(cfg *tls.Config) Option {
	return func(c *config) error {
		c.Credentials.TLS = ownTLS(cfg)
		wire.SetTLSLoader(&c.Credentials, nil)
		return nil
	}
}

// TLSFunc is TLS with a configuration that load returns for each connection, so that renewed certificates and
// authorities take effect. Calls may be concurrent. An error fails that attempt to connect.
func TLSFunc(load func() (*tls.Config, error)) Option {
	return func(c *config) error {
		wire.SetTLSLoader(&c.Credentials, func() (*tls.Config, error) {
			cfg, err := load()
			return ownTLS(cfg), err
		})
		return nil
	}
}

// ownTLS returns a copy of cfg, which may be nil, that requires TLS 1.3.
func ownTLS(cfg *tls.Config) *tls.Config {
	own := new(tls.Config)
	if cfg != nil {
		own = cfg.Clone()
	}
	own.MinVersion = max(own.MinVersion, tls.VersionTLS13)
	return own
}

// User authenticates with a password by SCRAM-SHA-256, which does not send the password and also verifies
// the broker. Nothing is sent to a broker that does not require authentication.
func User(name, password string) Option {
	return func(c *config) error {
		if err := scram.CheckPassword(password); err != nil {
			return err
		}
		return setUser(c, name, func() (string, error) { return password, nil })
	}
}

// UserFile is User with the password in the first line of a file, which is read for each connection.
func UserFile(name, path string) Option {
	return func(c *config) error {
		return setUser(c, name, func() (string, error) {
			contents, err := readSecret(path)
			return textfile.FirstLine(contents), err
		})
	}
}

// setUser stores the user's name and the function that supplies the password for each connection. It returns an error
// for an invalid name.
func setUser(c *config, name string, password func() (string, error)) error {
	c.Credentials.User, c.Password = name, password
	return access.ValidUser(name)
}

// Token authenticates with a token. The token itself is sent, so connecting fails unless the connection
// uses TLS or stays on this machine.
func Token(token string) Option {
	return func(c *config) error {
		c.Credentials.Token = func() (string, error) { return token, nil }
		return access.CheckToken(token)
	}
}

// TokenFile is Token with the token in the first line of a file, which is read for each connection.
func TokenFile(path string) Option {
	return func(c *config) error {
		c.Credentials.Token = func() (string, error) {
			contents, err := readSecret(path)
			return strings.TrimSpace(textfile.FirstLine(contents)), err
		}
		return nil
	}
}

// maxSecret is the size limit of a password or token file, in bytes.
const maxSecret = 4096

// readSecret reads a password or token file. It refuses a file that is too large to be one, or whose first line, which
// holds the secret, is empty.
func readSecret(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	b, err := io.ReadAll(io.LimitReader(f, maxSecret+1))
	if err != nil {
		return nil, err
	}
	if len(b) > maxSecret {
		return nil, &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("the password or token file %q has more than %d bytes", path, maxSecret)}
	}
	if textfile.FirstLine(b) == "" {
		return nil, &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("the password or token file %q has an empty first line", path)}
	}
	return b, nil
}

// FromEnvironment configures the address, TLS and the login from the variables that the command line reads, such as
// MILLRACE_ADDR and MILLRACE_TOKEN. They are listed in docs/applications/go.md.
func FromEnvironment() Option {
	return func(c *config) error {
		c.defaultAddr = os.Getenv("MILLRACE_ADDR")
		return errors.Join(loginFromEnvironment(c), tlsFromEnvironment(c))
	}
}

func loginFromEnvironment(c *config) error {
	token, tokenFile := strings.TrimSpace(os.Getenv("MILLRACE_TOKEN")), os.Getenv("MILLRACE_TOKEN_FILE")
	user, passwordFile := os.Getenv("MILLRACE_USER"), os.Getenv("MILLRACE_PASSWORD_FILE")
	hasCertificate := os.Getenv("MILLRACE_CLIENT_CERT") != ""
	switch {
	case token != "":
		return Token(token)(c)
	case tokenFile != "":
		return TokenFile(tokenFile)(c)
	case user != "" && passwordFile != "":
		return UserFile(user, passwordFile)(c)
	case passwordFile != "", user != "" && !hasCertificate:
		return errors.New("MILLRACE_USER and MILLRACE_PASSWORD_FILE must be set together")
	}
	return nil
}

func tlsFromEnvironment(c *config) error {
	ca, cert, key := os.Getenv("MILLRACE_TLS_CA"), os.Getenv("MILLRACE_CLIENT_CERT"), os.Getenv("MILLRACE_CLIENT_KEY")
	if ca == "" && cert == "" && key == "" {
		return nil
	}
	load := func() (*tls.Config, error) { return textfile.ClientTLS(ca, cert, key) }
	// Read the files once now, so that a wrong file is reported as such and not as a failure to connect.
	if _, err := load(); err != nil {
		return fmt.Errorf("MILLRACE_TLS_CA, MILLRACE_CLIENT_CERT or MILLRACE_CLIENT_KEY: %w", err)
	}
	return TLSFunc(load)(c)
}
