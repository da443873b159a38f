package httplimit

import (
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/protocol"
)

// Origin is what a listener accepts in Host and Origin.
type Origin struct {
	Hosts   []string // besides IP addresses and localhost
	Setting string   // the name of Hosts in errors
}

// Check refuses requests that a page of another origin makes through a user's browser. Browsers reach loopback
// addresses and send cookies and client certificates on their own, so this applies with any auth setting.
//
// The Host check defeats DNS rebinding, in which a foreign name resolves to this listener and the page becomes
// same-origin. An IP address cannot be rebound.
//
// public means that the request reads a page or a script, which needs no credentials.
func (s Origin) Check(r *http.Request, public bool) error {
	if !s.knownHost(r.Host) {
		p := refuse(http.StatusForbidden, protocol.Denied, "Host %.200q is not a name of this broker", r.Host)
		p.Cause.Setting, p.Cause.Hint = s.Setting, "use an IP address or localhost, or add the name to "+s.Setting
		return p
	}
	if origin := r.Header.Get("Origin"); origin != "" && !sameOrigin(r, origin, public) {
		p := refuse(http.StatusForbidden, protocol.Denied, "Origin %.200q is not this broker: pages of other origins may not use the API", origin)
		p.Cause.Hint = "a proxy must pass on the name in Host; if it removes the port, send the header X-Requested-With"
		return p
	}
	switch site := r.Header.Get("Sec-Fetch-Site"); {
	case site == "", site == "same-origin", site == "none":
	case public && r.Header.Get("Sec-Fetch-Dest") == "document": // a link to the console
	default:
		return refuse(http.StatusForbidden, protocol.Denied, "Sec-Fetch-Site is %.20q: pages of other origins may not use the API", site)
	}
	return nil
}

// knownHost reports whether a Host header is an IP address, localhost or a configured name. Any other name may belong
// to an attacker.
func (s Origin) knownHost(hostPort string) bool {
	host := strings.TrimSuffix((&url.URL{Host: hostPort}).Hostname(), ".")
	if _, err := netip.ParseAddr(host); err == nil || hostPort == "" { // browsers always send Host
		return true
	}
	is := func(name string) bool { return strings.EqualFold(name, host) }
	return is("localhost") || slices.ContainsFunc(s.Hosts, is)
}

// sameOrigin reports whether the Origin header names the address to which the request was sent.
//
// A proxy may remove the port from Host. A page on another port of the same host must still be refused, so the
// request then needs proof from the browser: Sec-Fetch-Site, or X-Requested-With where a browser does not send that,
// as over plain HTTP. A page of another origin can set that header only after a preflight request, which is refused.
func sameOrigin(r *http.Request, origin string, public bool) bool {
	u, err := url.Parse(origin)
	if err != nil || u.Host == "" {
		return false
	}
	proven := r.Header.Get("Sec-Fetch-Site") == "same-origin" || r.Header.Get("X-Requested-With") != "" || public
	return strings.EqualFold(u.Host, r.Host) || proven && strings.EqualFold(strings.TrimSuffix(u.Host, ":"+u.Port()), r.Host)
}
