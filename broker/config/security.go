package config

import (
	"fmt"
	"net/netip"
	"strings"

	"github.com/millrace-mq/millrace/broker/auth/certs"
)

// Security holds the keys auth and tls.*, and the listen.* keys that control access.
type Security struct {
	Auth     string // "on" or "off"
	Insecure string // "on" or "off"
	Cert     string // file, or "off"
	Key      string // file, or "off"
	ClientCA string // file, or "off"
	Proxies  string // prefixes of addresses, or "off"

	PrincipalMapping string // rules, or "off"
}

// securityKeys are the security rows of the settings table.
var securityKeys = []Key{
	{Name: "auth", Flag: "auth", Kind: KindChoice, Default: "off", Choices: []string{"off", "on"},
		Doc:   "Whether clients must authenticate. With on, they may do only what roles and rules allow. With off, every client may do everything, which suits only a broker on loopback. docs/operations/security.md explains how to create the first admin.",
		field: func(c *Config) any { return &c.Security.Auth }},
	{Name: "listen.insecure", Kind: KindChoice, Default: "off", Choices: []string{"off", "on"},
		Doc:   "Allow listen.client and listen.api on non-loopback addresses with auth = off. Anyone who reaches the port can then read, write and delete everything.",
		field: func(c *Config) any { return &c.Security.Insecure }},
	{Name: "listen.proxies", Kind: KindString, Default: "off",
		Doc:   "Comma-separated addresses or prefixes, such as 10.0.0.0/8, of proxies that start each connection to listen.client with a PROXY protocol version 2 header. The audit log then shows their clients' addresses. Headers from other addresses are not trusted. off = none.",
		field: func(c *Config) any { return &c.Security.Proxies }},
	{Name: "tls.cert", Kind: KindString, Default: "off",
		Doc:   "PEM file with the certificate for listen.client, followed by any intermediates. Clients must then use TLS 1.3. The file is reloaded when it changes. off = no encryption.",
		field: func(c *Config) any { return &c.Security.Cert }},
	{Name: "tls.key", Kind: KindString, Default: "off",
		Doc:   "PEM file of the private key of tls.cert.",
		field: func(c *Config) any { return &c.Security.Key }},
	{Name: "tls.client_ca", Kind: KindString, Default: "off",
		Doc:   "PEM file of certificate authorities, one of which must have signed each client's certificate. With auth = on, a certificate that names a user authenticates the client; other clients must log in. off = no client certificates.",
		field: func(c *Config) any { return &c.Security.ClientCA }},
	{Name: "tls.principal_mapping", Kind: KindString, Default: "off",
		Doc:   "Rules that turn a client certificate's distinguished name into its user, in the syntax of Kafka's ssl.principal.mapping.rules. They also apply to the clients of gateways. Give every node the same rules. off = the common name, URI or distinguished name, whichever first names a user.",
		field: func(c *Config) any { return &c.Security.PrincipalMapping }},
}

// AuthOn reports whether clients must authenticate.
func (s *Security) AuthOn() bool { return s.Auth == "on" }

// TLSOn reports whether clients must use TLS.
func (s *Security) TLSOn() bool { return s.Cert != "off" }

// ProxyPrefixes are the addresses of listen.proxies; Load has checked them.
func (s *Security) ProxyPrefixes() []netip.Prefix {
	list, err := parsePrefixes(s.Proxies)
	if err != nil {
		return nil
	}
	return list
}

// parsePrefixes parses "off" or a comma-separated list of address ranges. A bare address is a range of one.
func parsePrefixes(text string) (list []netip.Prefix, err error) {
	if text == "off" {
		return nil, nil
	}
	for part := range strings.SplitSeq(text, ",") {
		part = strings.TrimSpace(part)
		if addr, err := netip.ParseAddr(part); err == nil {
			list = append(list, netip.PrefixFrom(addr, addr.BitLen()))
			continue
		}
		p, err := netip.ParsePrefix(part)
		if err != nil {
			return nil, fmt.Errorf("%q is neither an address nor a prefix such as 10.0.0.0/8", part)
		}
		list = append(list, p.Masked())
	}
	return list, nil
}

// Loopback reports whether a listen address is reachable only from this machine. Host names other than localhost do
// not count, because they can resolve to anything.
func Loopback(address string) bool {
	host, _, hasPort := strings.CutLast(address, ":")
	if !hasPort {
		return false
	}
	host = strings.TrimSuffix(strings.TrimPrefix(host, "["), "]")
	addr, err := netip.ParseAddr(host)
	return host == "localhost" || err == nil && addr.Unmap().IsLoopback()
}

// Exposed returns why a broker with this configuration must not serve clients at an address, or "" if it may.
func (c *Config) Exposed(address string) string {
	if c.Security.AuthOn() || c.Security.Insecure == "on" || Loopback(address) {
		return ""
	}
	return "other machines can reach this address without authentication: set auth = on, or listen.insecure = on to give everyone full access"
}

// checkSecurity reports security settings that contradict each other.
func (c *Config) checkSecurity(problems *Problems) {
	s := &c.Security
	add := func(key, message string) { problems.add(c.origins[key], key, c.Text(key), message) }
	if why := c.Exposed(c.Listen.Client); why != "" {
		add("listen.client", why)
	}
	if why := c.Exposed(c.Listen.API); why != "" && c.Listen.API != "off" {
		add("listen.api", why)
	}
	if strings.ContainsAny(c.Listen.APIHosts, ":/*") {
		add("listen.api_hosts", "takes whole DNS names without scheme or port, such as mq.example.com")
	}
	if s.AuthOn() && c.Legacy == "on" {
		add("legacy", "the HermitMQ protocol has no authentication, and auth is on")
	}
	if (s.Cert == "off") != (s.Key == "off") {
		add("tls.cert", "tls.cert and tls.key must be set together")
	}
	if s.ClientCA != "off" && s.Cert == "off" {
		add("tls.client_ca", "tls.cert is off: client certificates require TLS")
	}
	if _, err := certs.ParseMapping(s.PrincipalMapping); err != nil {
		add("tls.principal_mapping", err.Error())
	}
	if _, err := parsePrefixes(s.Proxies); err != nil {
		add("listen.proxies", err.Error())
	}
}
