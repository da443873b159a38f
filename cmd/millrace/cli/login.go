package cli

import (
	"crypto/tls"
	"errors"
	"flag"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/textfile"
)

// login holds the authentication and TLS flags. Secrets are read from files, because others can see command lines and
// environments.
type login struct {
	user, password, token string
	ca, cert, key         string
	noRouting             bool
}

// SystemCA selects the host's certificate authorities.
const SystemCA = textfile.SystemCA

func (l *login) flags(fs *flag.FlagSet, w *World) {
	text := func(p *string, name, env, usage string) {
		fs.StringVar(p, name, w.Getenv(env, ""), usage+" (environment: "+env+")")
	}
	text(&l.user, "user", "MILLRACE_USER", "authenticate as the user `NAME`; requires --password-file")
	text(&l.password, "password-file", "MILLRACE_PASSWORD_FILE", "read the password from the first line of `FILE`")
	text(&l.token, "token-file", "MILLRACE_TOKEN_FILE", "read a token from the first line of `FILE`; instead of --user")
	text(&l.ca, "tls-ca", "MILLRACE_TLS_CA", "use TLS, and trust the certificate authorities in the PEM `FILE`; "+SystemCA+" = the host's root certificates")
	text(&l.cert, "tls-cert", "MILLRACE_CLIENT_CERT", "PEM `FILE` of a client certificate; requires --tls-key")
	text(&l.key, "tls-key", "MILLRACE_CLIENT_KEY", "PEM `FILE` of its private key")
	fs.BoolVar(&l.noRouting, "no-routing", false, "in a cluster, connect only to --addr, which forwards, and not to the addresses that nodes advertise")
}

// Named reports whether credentials are configured.
func (c *Call) Named() bool { return c.login.user != "" || c.login.token != "" }

// Login returns the client's authentication options from the flags.
//
// Errors: of the command line; of the files.
func (c *Call) Login() ([]client.Option, error) {
	l := &c.login
	var list []client.Option
	if l.noRouting {
		list = append(list, client.Routing(false))
	}
	if c.Dialer != nil {
		list = append(list, client.Dialer(c.Dialer))
	}
	switch {
	case l.token != "":
		list = append(list, client.TokenFile(l.token))
	case l.user != "" && l.password != "":
		list = append(list, client.UserFile(l.user, l.password))
	case l.user != "" && l.cert == "": // with a client certificate, no password is needed
		return nil, Usagef("--user %s requires --password-file", l.user)
	case l.password != "":
		return nil, Usagef("--password-file requires --user")
	}
	if l.ca == "" && l.cert == "" && l.key == "" {
		return list, nil
	}
	// Read the files once now, so that a wrong file is reported as such and not as a failure to connect.
	if _, err := l.tls(); err != nil {
		return nil, err
	}
	return append(list, client.TLSFunc(l.tls)), nil // reads the files again for each connection
}

// tls loads the TLS configuration from the files that the flags name. A certificate without its key, or the reverse, is
// a usage error.
func (l *login) tls() (*tls.Config, error) {
	cfg, err := textfile.ClientTLS(l.ca, l.cert, l.key)
	if errors.Is(err, textfile.ErrUnpaired) {
		return nil, WithCode(ExitUsage, err)
	}
	return cfg, err
}
