package httpapi

import (
	"cmp"
	"net/http"
	"net/url"
	"slices"
	"strings"
)

const (
	cookiePrefix = "millrace_login_"
	maxCookies   = 16 // login cookies that are looked up for one request
)

// cookieName returns the name of the login cookie. It includes the port, because browsers share cookies between all
// ports of a host. Where a proxy removes the port from Host, the Origin of a login still has it.
func (x *exchange) cookieName() string {
	port := (&url.URL{Host: x.r.Host}).Port()
	if origin, err := url.Parse(x.r.Header.Get("Origin")); err == nil {
		port = cmp.Or(port, origin.Port())
	}
	return cookiePrefix + cmp.Or(port, "0")
}

// loginCookies returns the request's cookies that may prove a login on this listener. A browser also sends those of
// brokers on other ports of the host, which are left out. Two kinds stay: all cookies if Host has no port, and the
// logins that a cluster stores, which may come from another of its nodes.
func (x *exchange) loginCookies() []*http.Cookie {
	port := (&url.URL{Host: x.r.Host}).Port()
	cookies := slices.DeleteFunc(x.r.Cookies(), func(c *http.Cookie) bool {
		of, ok := strings.CutPrefix(c.Name, cookiePrefix)
		return !ok || port != "" && of != port && !x.isShared(c.Value)
	})
	if own := slices.IndexFunc(cookies, func(c *http.Cookie) bool { return c.Name == cookiePrefix+port }); own > 0 {
		cookies[0], cookies[own] = cookies[own], cookies[0] // the login at this address comes first
	}
	// Each cookie costs a lookup, so their number is limited.
	return cookies[:min(len(cookies), maxCookies)]
}

// cookieLogin returns the login that one of the request's cookies proves, or nil. present reports that the request has
// a login cookie, so that it is refused if that login has ended. With a client certificate, only this port's cookie
// counts as present, since browsers also send those of other ports.
func (x *exchange) cookieLogin() (login *credential, present bool) {
	cookies := x.loginCookies()
	for _, cookie := range cookies {
		if c := x.loginOf(cookie.Value); c != nil {
			return c, true
		}
	}
	if x.r.TLS != nil && len(x.r.TLS.VerifiedChains) > 0 { // the cookie of another port must not hide a certificate
		_, missing := x.r.Cookie(x.cookieName())
		return nil, missing == nil
	}
	return nil, len(cookies) > 0
}

// setCookie sets the login cookie for maxAge seconds; a negative maxAge deletes it. It sets no Path, so that the
// browser uses the directory of the request, which is /v1 with any prefix of a proxy. The cookie is Secure if the
// browser uses HTTPS, even if a proxy ends TLS.
func (x *exchange) setCookie(value string, maxAge int) {
	http.SetCookie(x.w, &http.Cookie{Name: x.cookieName(), Value: value, MaxAge: maxAge, HttpOnly: true,
		SameSite: http.SameSiteStrictMode, Secure: x.r.TLS != nil || strings.HasPrefix(x.r.Header.Get("Origin"), "https:")})
}
