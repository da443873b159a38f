package httpapi

import (
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/protocol"
)

// checkOrigin refuses requests that a page of another origin makes through a user's browser. Browsers reach loopback
// addresses and send cookies and client certificates on their own, so this applies with any auth setting.
//
// The Host check defeats DNS rebinding, in which a foreign name resolves to this listener and the page becomes
// same-origin. An IP address cannot be rebound.
func (s *Server) checkOrigin(r *http.Request) error {
	if !s.knownHost(r.Host) {
		p := refuse(http.StatusForbidden, protocol.Denied, "Host %.200q is not a name of this broker", r.Host)
		p.Setting, p.Hint = "listen.api_hosts", "use an IP address or localhost, or add the name to listen.api_hosts"
		return p
	}
	if origin := r.Header.Get("Origin"); origin != "" && !sameOrigin(r, origin) {
		p := refuse(http.StatusForbidden, protocol.Denied, "Origin %.200q is not this broker: pages of other origins may not use the API", origin)
		p.Hint = "a proxy must pass on the name in Host; if it removes the port, send the header X-Requested-With"
		return p
	}
	switch site := r.Header.Get("Sec-Fetch-Site"); {
	case site == "", site == "same-origin", site == "none":
	case r.Method == http.MethodGet && !isAPI(r) && r.Header.Get("Sec-Fetch-Dest") == "document": // a link to the console
	default:
		return refuse(http.StatusForbidden, protocol.Denied, "Sec-Fetch-Site is %.20q: pages of other origins may not use the API", site)
	}
	return nil
}

func (s *Server) knownHost(hostPort string) bool {
	host := strings.TrimSuffix((&url.URL{Host: hostPort}).Hostname(), ".")
	if _, err := netip.ParseAddr(host); err == nil || hostPort == "" { // browsers always send Host
		return true
	}
	is := func(name string) bool { return strings.EqualFold(name, host) }
	return is("localhost") || slices.ContainsFunc(s.options.Hosts, is)
}
