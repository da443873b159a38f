package httpapi_test

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/base64"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/httpapi"
	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/scram"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

const password = "correct horse"

// secured is an API with auth = on and the users root (admin), viewer (read-only) and app (producer, 10 messages a second).
type secured struct {
	*api
	admin *client.Client
	audit *system.Output
	guard *guard.Guard
}

// openUsers stores the users of secured on a disk.
func openUsers(t *testing.T, disk vfs.FS, log *slog.Logger) *guard.Guard {
	g, err := guard.Open(disk, func() int64 { return time.Now().UnixNano() }, log)
	require.NoError(t, err)
	v, err := scram.Derive(password, []byte("0123456789abcdef"), scram.MinIterations)
	require.NoError(t, err)
	for name, change := range map[string]access.UserChange{"root": {Roles: new(access.RoleAdmin)}, "viewer": {Roles: new(access.RoleReadOnly)},
		"app": {Roles: new(access.RoleProducer), Quotas: &access.Quotas{Messages: 10}}} {
		change.New = true
		m, err := change.Request(nil)
		require.NoError(t, err)
		m.What, m.Iterations, m.Salt, m.StoredKey, m.ServerKey = m.What|access.UserPassword, v.Iterations, string(v.Salt), string(v.StoredKey[:]), string(v.ServerKey[:])
		require.NoError(t, g.Change(func(table *auth.Table) (*auth.Table, error) {
			next, _, err := table.PutUser(name, &m, 0)
			return next, err
		}))
	}
	return g
}

func runSecured(t *testing.T, test func(t *testing.T, s secured), options ...func(*server.Options)) {
	testenv.Run(t, func(t *testing.T) {
		s := secured{audit: &system.Output{}}
		g := openUsers(t, vfs.NewMem(), slog.New(slog.NewTextHandler(s.audit, nil)))
		s.guard = g
		var encrypted *tls.Config
		b := testenv.Start(t, brokertest.Options{Server: func(o *server.Options) {
			for _, change := range options {
				change(o)
			}
			o.Auth, o.Guard, encrypted = true, g, o.TLS
		}})
		s.api = serve(t, b, func(o *httpapi.Options) { o.Guard, o.TLS = g, encrypted })
		if encrypted == nil {
			s.admin = b.Client(client.User("root", password))
		}
		test(t, s)
	})
}

func (a *api) as(user, password string) *api {
	return a.with("Authorization", "Basic "+base64.StdEncoding.EncodeToString([]byte(user+":"+password)))
}

func TestEveryRouteNeedsCredentials(t *testing.T) {
	runSecured(t, func(t *testing.T, s secured) {
		var open []string
		for _, line := range s.routes() {
			r := s.do(strings.NewReplacer("{partition}", "0", "{ticket}", "1", "{", "", "}", "").Replace(line))
			if r.StatusCode != http.StatusUnauthorized {
				open = append(open, line)
				continue
			}
			require.Contains(t, r.problem(401, "UNAUTHENTICATED", "").Header.Get("WWW-Authenticate"), "Bearer")
		}
		require.Equal(t, []string{"GET /v1/openapi.json", "POST /v1/login", "POST /v1/logout"}, open)
	})
}

func TestRightsQuotasAndAuditAreThoseOfTCP(t *testing.T) {
	runSecured(t, func(t *testing.T, s secured) {
		root, viewer, app := s.as("root", password), s.as("viewer", password), s.as("app", password)
		app.ok("POST /v1/topics/t/messages", "x")
		receipts := root.ok("POST" + q + "/receive").receipts()
		viewer.ok("GET /v1/topics/t/messages").has("*.value", "x")
		viewer.ok("GET /v1/me").has("user", "viewer").has("rights.topic", "[read describe]").has("rights.cluster", "[describe]")
		viewer.do("POST /v1/topics/t/messages", "x").problem(403, "DENIED", "write")
		viewer.do("POST"+q+"/ack", receipts).problem(403, "DENIED", "read")
		viewer.do("DELETE /v1/topics/t").problem(403, "DENIED", "delete")
		app.do("GET /v1/topics/t/messages").problem(403, "DENIED", "read")
		app.do("GET /v1/stats").problem(403, "DENIED", "cluster")

		r := app.do("POST /v1/topics/t/messages", "x")
		for range 30 {
			if r.StatusCode == http.StatusOK {
				r = app.do("POST /v1/topics/t/messages", "x")
			}
		}
		require.Equal(t, "1", r.problem(429, "THROTTLED", "").Header.Get("Retry-After"))

		root.ok("DELETE /v1/topics/t")
		testenv.Sleep(time.Second)
		require.Regexp(t, `user=root.*127\.0\.0\.1:\d+.*TOPIC_DELETE`, s.audit.String())
	})
}

func TestRevokedCredentialsStopAtOnce(t *testing.T) {
	runSecured(t, func(t *testing.T, s secured) {
		ctx := context.Background()
		s.as("root", password).topic("t", 1)
		token, id, err := s.admin.NewToken(ctx, "viewer", time.Time{})
		require.NoError(t, err)
		bearer := s.with("Authorization", "bearer "+token)
		stream := bearer.follow("GET /v1/topics/t/messages")
		require.NoError(t, s.admin.DeleteToken(ctx, "viewer", id))
		require.Contains(t, stream.next(), "UNAUTHENTICATED")
		bearer.do("GET /v1/me").problem(401, "UNAUTHENTICATED", "invalid")

		token, _, err = s.admin.NewToken(ctx, "viewer", time.Now().Add(time.Minute))
		require.NoError(t, err)
		bearer = s.with("Authorization", "Bearer "+token)
		bearer.ok("GET /v1/me")
		testenv.Sleep(61 * time.Second)
		bearer.do("GET /v1/me").problem(401, "UNAUTHENTICATED", "invalid")
	})
}

func TestALoginCookieWorksUntilItEnds(t *testing.T) {
	runSecured(t, func(t *testing.T, s secured) {
		login := func() *api {
			cookie := s.ok("POST /v1/login", `{"user":"viewer","password":"`+password+`"}`).has("user", "viewer").Cookies()[0]
			require.True(t, cookie.HttpOnly && cookie.SameSite == http.SameSiteStrictMode)
			return s.with("Cookie", cookie.Name+"="+cookie.Value)
		}
		ended := func(a *api) { a.do("GET /v1/me").problem(401, "UNAUTHENTICATED", "the login has ended") }
		s.do("POST /v1/login", `{"user":"viewer","password":"wrong"}`).problem(401, "UNAUTHENTICATED", "invalid")
		s.as("root", password).fill("t", 1)
		a := login()
		require.Contains(t, a.follow("GET /v1/topics/t/messages?from=start").next(), `"offset":0`)
		a.ok("POST /v1/logout")
		ended(a)

		a = login()
		for range 64 {
			testenv.Sleep(time.Second)
			login().ok("GET /v1/me")
		}
		ended(a)

		a = login()
		_, err := s.admin.PutUser(context.Background(), "viewer", access.UserChange{Password: new("")})
		require.NoError(t, err)
		ended(a)
	})
}

func TestAClientCertificateNamesTheUser(t *testing.T) {
	trusted := x509.NewCertPool()
	selfSigned := func(name string) []tls.Certificate {
		public, key, err := ed25519.GenerateKey(nil)
		require.NoError(t, err)
		template := &x509.Certificate{Subject: pkix.Name{CommonName: name}, IPAddresses: []net.IP{{127, 0, 0, 1}}, NotAfter: time.Date(2001, 1, 1, 0, 0, 0, 0, time.UTC)}
		der, err := x509.CreateCertificate(rand.Reader, template, template, public, key)
		require.NoError(t, err)
		leaf, err := x509.ParseCertificate(der)
		require.NoError(t, err)
		trusted.AddCert(leaf)
		return []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}}
	}
	broker, app, unknown := selfSigned("broker"), selfSigned("app"), selfSigned("unknown")
	runSecured(t, func(t *testing.T, s secured) {
		send := func(a *api, certificate []tls.Certificate, line string) reply {
			a.http = &http.Client{Transport: &http.Transport{DialContext: memnet.Dial, DisableKeepAlives: true, TLSClientConfig: &tls.Config{RootCAs: trusted, Certificates: certificate}}}
			r := a.request(context.Background(), line, "")
			r.URL.Scheme = "https"
			return a.send(r)
		}
		send(s.api, app, "GET /v1/me").has("user", "app")
		send(s.api, app, "POST /v1/topics/t/messages").has("offset", "0")
		send(s.api, unknown, "GET /v1/me").problem(401, "UNAUTHENTICATED", "names no user")
		send(s.as("viewer", password), app, "GET /v1/me").has("user", "viewer")
		send(s.as("app", "wrong"), app, "GET /v1/me").problem(401, "UNAUTHENTICATED", "invalid")
	}, func(o *server.Options) {
		o.TLS = &tls.Config{Certificates: broker, ClientCAs: trusted, ClientAuth: tls.RequireAndVerifyClientCert}
		o.Proxies = []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")} // applies to the client listener only
	})
}

func TestTheAPINeedsAuthenticationBeyondLoopback(t *testing.T) {
	for flags, want := range map[string]int{"--api 0.0.0.0:0": 78, "--api 0.0.0.0:0 --auth on": 0, "--listen.api_hosts https://mq.example": 78} {
		p := system.Start(t, exec.Command(system.Binary(t), append([]string{"server", "--check-config", "--data-dir", t.TempDir()}, strings.Fields(flags)...)...))
		require.Equal(t, want, p.Wait(t), "%s: %s", flags, &p.Stderr)
		require.Equal(t, want != 0, strings.Contains(p.Stderr.String(), "listen.api"), flags)
	}
}

func TestPagesOfOtherOriginsAreRefused(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		for _, header := range [][]string{
			{"Host", "rebound.example:7680"}, {"Host", "localhost.example"}, {"Host", "rebound.example", "Origin", "http://rebound.example"},
			{"Origin", "http://other.example"}, {"Origin", "null"}, {"Origin", "http://127.0.0.1:1"},
			{"Sec-Fetch-Site", "cross-site"}, {"Sec-Fetch-Site", "same-site", "Sec-Fetch-Dest", "iframe"},
		} {
			for _, line := range []string{"POST /v1/topics/t/messages", "GET /v1/topics", "OPTIONS /v1/topics", "GET /"} {
				r := a.with(header...).do(line).problem(403, "DENIED", header[0])
				require.Empty(t, r.Header.Get("Access-Control-Allow-Origin"))
			}
		}
		link := a.with("Sec-Fetch-Site", "cross-site", "Sec-Fetch-Dest", "document")
		require.Equal(t, "console", link.ok("GET /").body)
		link.do("GET /v1/topics").problem(403, "DENIED", "")
		for _, host := range []string{"localhost:7680", "[::1]:7680", "10.1.2.3", "MQ.example.:443"} {
			r := a.with("Host", host, "Origin", "https://"+host, "Sec-Fetch-Site", "same-origin").ok("GET /v1/topics").has("total", "0")
			require.Equal(t, "nosniff", r.Header.Get("X-Content-Type-Options"))
		}
	}, func(o *httpapi.Options) {
		o.Hosts = []string{"mq.example"}
		o.Console = http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "console") })
	})
}

func TestALogoutEndsTheRequestsOfItsLogin(t *testing.T) {
	runSecured(t, func(t *testing.T, s secured) {
		root := s.as("root", password)
		root.topic("t", 1)
		root.topic("quiet", 1)
		cookie := s.ok("POST /v1/login", `{"user":"root","password":"`+password+`"}`).Cookies()[0]
		a := s.with("Cookie", cookie.Name+"="+cookie.Value)
		stream, quiet, other := a.follow("GET /v1/topics/t/messages"), a.follow("GET /v1/topics/quiet/messages"), root.follow("GET /v1/topics/t/messages")
		poll, receive := a.start("GET /v1/topics/t/messages?wait=5m"), a.start("POST"+q+"/receive?wait=5m")
		a.ok("POST /v1/logout")
		root.ok("POST /v1/topics/t/messages", "secret")
		require.Contains(t, stream.next(), "the login has ended")
		(<-poll).problem(401, "UNAUTHENTICATED", "the login has ended")
		(<-receive).problem(401, "UNAUTHENTICATED", "the login has ended")
		root.ok("POST"+q+"/receive").has("messages.*.attempt", "1")
		require.Contains(t, quiet.next(), "the login has ended")

		require.Contains(t, other.next(), "secret")
		testenv.Sleep(11 * time.Minute) // a stream outlasts the verification of its password
		root.ok("POST /v1/topics/t/messages", "later")
		require.Contains(t, other.next(), "later")
	})
}

func TestAnAddressCountsAsOneConnectionAfterItsPasswordIsVerifiedAgain(t *testing.T) {
	runSecured(t, func(t *testing.T, s secured) {
		s.as("root", password).topic("t", 1)
		_, err := s.admin.PutUser(context.Background(), "viewer", access.UserChange{Quotas: &access.Quotas{Connections: 2}})
		require.NoError(t, err)
		for range 3 {
			s.as("viewer", password).follow("GET /v1/topics/t/messages")
			testenv.Sleep(11 * time.Minute)
		}
	})
}

func TestALoginTakesLittleOfTheBudgetForBodies(t *testing.T) {
	runSecured(t, func(t *testing.T, s secured) {
		s.readReply(s.raw("POST /v1/login HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1000000\r\n\r\n")).problem(413, "TOO_LARGE", "")
	})
}
