package httpapi

import (
	"net/http"
	"net/url"
	"strings"
	"time"
)

// proxyWait is below the 60 s for which nginx waits for a response by default.
const proxyWait = 50 * time.Second

// waitTime is how long a long poll waits. A proxy that speaks HTTP/1.0 is taken for nginx with its default settings.
func (x *exchange) waitTime(asked duration) time.Duration {
	if !x.r.ProtoAtLeast(1, 1) && x.r.Header.Get("X-Forwarded-For") != "" {
		return min(time.Duration(asked), proxyWait)
	}
	return time.Duration(asked)
}

// forwardedFor is the last entry of X-Forwarded-For, which the nearest proxy added if there is one. It is not trusted.
func (x *exchange) forwardedFor() string {
	lines := x.r.Header["X-Forwarded-For"]
	if len(lines) == 0 {
		return ""
	}
	last := lines[len(lines)-1]
	return strings.TrimSpace(last[strings.LastIndexByte(last, ',')+1:])
}

// sameOrigin reports whether the Origin header names the address to which the request was sent.
//
// A proxy may remove the port from Host. A page on another port of the same host must still be refused, so the
// request then needs proof from the browser: Sec-Fetch-Site, or X-Requested-With where a browser does not send that,
// as over plain HTTP. A page of another origin can set that header only after a preflight request, which is refused.
func sameOrigin(r *http.Request, origin string) bool {
	u, err := url.Parse(origin)
	if err != nil || u.Host == "" {
		return false
	}
	proven := r.Header.Get("Sec-Fetch-Site") == "same-origin" || r.Header.Get("X-Requested-With") != "" ||
		r.Method == http.MethodGet && !isAPI(r) // the console's scripts, which are public
	return strings.EqualFold(u.Host, r.Host) || proven && strings.EqualFold(strings.TrimSuffix(u.Host, ":"+u.Port()), r.Host)
}
