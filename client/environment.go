package client

import (
	"crypto/tls"
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/millrace-mq/millrace/internal/textfile"
)

// FromEnvironment configures the address, TLS and the login from the variables that the command line reads, such as
// MILLRACE_ADDR and MILLRACE_TOKEN. They are listed in docs/reference/go.md.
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
