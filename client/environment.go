package client

import (
	"crypto/tls"
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/millrace-mq/millrace/internal/textfile"
)

// FromEnvironment configures the client from the variables that the command line reads, and that millrace cluster
// prepare writes to client.env:
//
//   - MILLRACE_ADDR is the address if that of Open is empty.
//   - MILLRACE_TLS_CA turns TLS on, and names a PEM file of authorities, or "system". MILLRACE_CLIENT_CERT and
//     MILLRACE_CLIENT_KEY name the files of a client certificate.
//   - The login is the first that is set of MILLRACE_TOKEN, MILLRACE_TOKEN_FILE, and MILLRACE_USER with
//     MILLRACE_PASSWORD_FILE.
//
// Empty variables are ignored. The files are read again for each connection, so they can be renewed.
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
