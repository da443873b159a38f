package httpapi_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestAHostWithoutItsPortNeedsProofOfTheOrigin(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		for _, host := range []string{"localhost", "[::1]"} {
			page := a.with("Host", host, "Origin", "http://"+host+":8080")
			page.do(postMessages).problem(403, "DENIED", "Origin")
			page.with("Sec-Fetch-Site", "same-site").do(postMessages).problem(403, "DENIED", "Origin")
			page.with("Access-Control-Request-Headers", "x-requested-with").do("OPTIONS /v1/topics").problem(403, "DENIED", "Origin")
			page.with("Sec-Fetch-Site", "same-origin").ok(postMessages)
			page.with("X-Requested-With", "x").ok(postMessages)
			page.with("X-Requested-With", "x", "Host", host+":7680").do(postMessages).problem(403, "DENIED", "Origin")
			page.with("X-Requested-With", "x", "Origin", "http://other.example:8080").do(postMessages).problem(403, "DENIED", "Origin")
		}
	})
}

func TestLongPollsEndBeforeTheDefaultTimeoutOfNginx(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		for _, line := range []string{getMessages, "POST" + q + "/receive"} {
			for rest, want := range map[string]time.Duration{"1.0\r\nX-Forwarded-For: 10.0.0.1": 50 * time.Second, "1.1\r\nX-Forwarded-For: 10.0.0.1": 2 * time.Minute, "1.0": 2 * time.Minute} {
				began := time.Now()
				require.Equal(t, 200, a.readReply(a.raw(line+"?wait=2m HTTP/"+rest+"\r\nHost: localhost\r\nContent-Length: 0\r\n\r\n")).StatusCode)
				require.Equal(t, want, time.Since(began).Round(time.Second), line)
			}
		}
	})
}

func TestLoginsOnSeveralPortsOfAProxyDoNotCollide(t *testing.T) {
	runSecured(t, func(t *testing.T, s secured) {
		proxied := s.with("Host", "localhost")
		cookie := proxied.with("Origin", "http://localhost:8080", "X-Requested-With", "x").
			ok("POST /v1/login", `{"user":"viewer","password":"`+password+`"}`).Cookies()[0]
		require.Equal(t, "millrace_login_8080", cookie.Name)
		browser := proxied.with("Cookie", "millrace_login_8081=other; millrace_login_8080=ended; "+cookie.Name+"="+cookie.Value)
		browser.ok("GET /v1/me").has("user", "viewer")
		browser.ok("POST /v1/logout")
		browser.do("GET /v1/me").problem(401, "UNAUTHENTICATED", "the login has ended")
	})
}
