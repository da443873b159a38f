package serve

import (
	"fmt"
	"log/slog"
	"net"
	"slices"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// secure sets a server's authentication and TLS options, and loads the users unless a cluster member already has. It
// refuses to start if the configuration does not permit serving clients at the address of the listener at. With
// authentication or TLS, connections that have not completed their handshake (Strangers) get a limit of their own. The
// broker has locked the data directory.
//
// Errors: no user could log in; remote clients could connect without authentication; invalid files.
func secure(o *server.Options, c *cli.Call, cfg *config.Config, files *credentials, disk vfs.FS, at net.Listener, log *slog.Logger) error {
	_, tcp := at.Addr().(*net.TCPAddr)
	// Check the listener's actual address, so that an inherited socket is covered too.
	if why := cfg.Exposed(at.Addr().String()); why != "" && tcp {
		return cli.WithCode(cli.ExitConfig, fmt.Errorf("listen.client = %q: %s", at.Addr(), why))
	}
	var err error
	o.Auth, o.Proxies, o.Strangers = cfg.Security.AuthOn(), cfg.Security.ProxyPrefixes(), cfg.Limits.Connections
	o.PrincipalMapping = cfg.Security.PrincipalMapping
	if o.Guard == nil { // a member of a cluster has opened it already
		if o.Guard, err = guard.Open(disk, func() int64 { return c.Now().UnixNano() }, log); err != nil {
			return fmt.Errorf("users and rules: %w", err)
		}
	}
	if o.Auth && !hasAdmin(o.Guard) {
		return cli.WithCode(cli.ExitConfig, fmt.Errorf("auth = on, and there is no admin; create one: millrace user add NAME --role admin --data-dir %s", cfg.Storage.DataDir))
	}
	if !cfg.Security.TLSOn() {
		if o.Auth {
			o.Strangers = cfg.Limits.Strangers
		}
		return nil
	}
	o.Strangers = cfg.Limits.Strangers
	o.TLS = files.certificate.Config()
	return nil
}

// openCertificate reads the files that tls.* name. failed is called when they cannot be read later.
func openCertificate(cfg *config.Config, failed func(error)) (*guard.Certificate, error) {
	s := &cfg.Security
	authorities := s.ClientCA
	if authorities == "off" {
		authorities = ""
	}
	return guard.OpenCertificate(s.Cert, s.Key, authorities, failed)
}

// hasAdmin reports whether any user has the admin role, even one who can log in only with a certificate.
func hasAdmin(g *guard.Guard) bool {
	return slices.ContainsFunc(g.Table().Users(), func(u *auth.User) bool { return u.Roles&access.RoleAdmin != 0 })
}

// securityText describes how clients connect, for the banner.
func securityText(cfg *config.Config) string {
	how, who := "plaintext", "no authentication"
	if cfg.Security.TLSOn() {
		how = "TLS 1.3"
	}
	if cfg.Security.ClientCA != "off" {
		how += " with client certificates"
	}
	if cfg.Security.AuthOn() {
		who = "authentication"
	}
	return how + ", " + who
}

// exposure returns a warning for a broker that other machines can reach, or "".
func exposure(cfg *config.Config, addr string) string {
	switch {
	case config.Loopback(addr):
		return ""
	case !cfg.Security.AuthOn() && !cfg.Security.TLSOn():
		return "clients on other machines can connect in plaintext and without authentication"
	case !cfg.Security.AuthOn():
		return "clients on other machines can connect without authentication"
	case !cfg.Security.TLSOn():
		return "traffic from other machines is not encrypted and can be read or changed in transit: set tls.cert and tls.key"
	}
	return ""
}
