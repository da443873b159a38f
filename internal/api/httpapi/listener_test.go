package httpapi_test

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/api/httpapi"
	"github.com/millrace-mq/millrace/internal/testenv"
	"github.com/millrace-mq/millrace/protocol/access"
)

// token returns a view of the API with a new token of a user.
func (s secured) token(user string) *api {
	token, _, err := s.admin.NewToken(context.Background(), user, time.Time{})
	require.NoError(s.t, err)
	return s.with("Authorization", "Bearer "+token)
}

func TestRightsAreCheckedBeforeAnythingIsParsed(t *testing.T) {
	runSecured(t, func(t *testing.T, s secured) {
		_, err := s.admin.PutUser(context.Background(), "nobody", access.UserChange{New: true})
		require.NoError(t, err)
		nobody := s.token("nobody")
		var open []string
		for _, line := range examplePaths() {
			if r := nobody.do(line+"?%zz", "{"); r.StatusCode != http.StatusBadRequest {
				r.problem(403, "DENIED", "which user nobody does not have")
			} else {
				open = append(open, line)
			}
		}
		slices.Sort(open)
		require.Equal(t, []string{"GET /v1/binding", "GET /v1/health", "GET /v1/me", "GET /v1/openapi.json", "GET /v1/overview", "GET /v1/settings", "POST /v1/login", "POST /v1/logout"}, open)
		require.Contains(t, s.audit.String(), `audit=denied user=nobody`)
	})
}

func TestStaleClientsLockNobodyOut(t *testing.T) {
	runSecured(t, func(t *testing.T, s secured) {
		s.api = s.with("Connection", "close")
		for i := range 30 {
			s.as("app", "the old password").do("GET /v1/me").problem(401, "UNAUTHENTICATED", "invalid")
			s.with("Authorization", fmt.Sprint("Bearer mr_", i)).do("GET /v1/me")
			s.as("viewer", fmt.Sprint("guess", i)).do("GET /v1/me")
		}
		s.with("Authorization", "Bearer another").do("GET /v1/me").problem(429, "THROTTLED", "")
		s.as("viewer", password).do("GET /v1/me").problem(429, "THROTTLED", "")
		s.token("viewer").ok("GET /v1/me")
		s.as("app", password).ok("GET /v1/me")
		s.as("root", password).ok("GET /v1/me")
		_, err := s.broker.Client(client.User("viewer", password)).Stats(context.Background())
		require.NoError(t, err, "TCP has its own count")
	})
}

func TestGuessingWithManyNamesSparesVerifiedPasswords(t *testing.T) {
	runSecured(t, func(t *testing.T, s secured) {
		s.api = s.with("Connection", "close")
		s.as("app", password).ok("GET /v1/me")
		testenv.Sleep(11 * time.Minute) // it has to be verified again
		for i := range 10 {
			s.as(fmt.Sprint("user", i), "guess").do("GET /v1/me").problem(401, "UNAUTHENTICATED", "invalid")
		}
		refusal := s.as("user10", "guess").do("GET /v1/me").problem(429, "THROTTLED", "").body
		require.Equal(t, refusal, s.as("app", "guess").do("GET /v1/me").body, "the answer does not tell which users exist")
		s.as("app", password).ok("GET /v1/me")
		for i := range 10 {
			s.as("app", fmt.Sprint("guess", i)).do("GET /v1/me")
		}
		s.as("app", password).do("GET /v1/me").problem(429, "THROTTLED", "")
	})
}

func TestAGuesserBehindAProxyDoesNotStopTheUsersKnownClients(t *testing.T) {
	runSecured(t, func(t *testing.T, s secured) {
		from := func(forwarded, secret string) reply {
			return s.with("X-Forwarded-For", forwarded).as("app", secret).do("GET /v1/me")
		}
		from("10.0.0.1", password).has("user", "app")
		from("10.0.0.2", password).has("user", "app")
		s.with("X-Forwarded-For", "10.0.0.9").as("viewer", password).ok("GET /v1/me")
		for i := range 10 {
			from(fmt.Sprint("10.0.1.", i), fmt.Sprint("guess", i)).problem(401, "UNAUTHENTICATED", "")
		}
		for _, stranger := range []string{"", "10.0.0.9", "10.0.0.1, 10.0.1.1"} {
			from(stranger, password).problem(429, "THROTTLED", "")
		}
		from("10.0.0.1", password).has("user", "app")
		for i := range 10 {
			from("10.0.0.1", fmt.Sprint("another guess", i)).problem(401, "UNAUTHENTICATED", "")
		}
		from("10.0.0.1", password).problem(429, "THROTTLED", "")
		from("10.0.0.2", password).has("user", "app")
	})
}

func TestAUserCannotResetAnothersCountWithForwardedAddresses(t *testing.T) {
	runSecured(t, func(t *testing.T, s secured) {
		s.as("app", password).ok("GET /v1/me")
		s.as("viewer", password).ok("GET /v1/me")
		for i := range 10 {
			s.as(fmt.Sprint("user", i), "guess").do("GET /v1/me")
			s.as("app", fmt.Sprint("guess", i)).do("GET /v1/me")
		}
		s.as("app", password).do("GET /v1/me").problem(429, "THROTTLED", "")
		for i := range 10_000 { // as many as auth.Throttle remembers
			viewer := s.with("X-Forwarded-For", fmt.Sprint(i))
			viewer.as("viewer", password).ok("GET /v1/me")
			viewer.as("viewer", "wrong").do("GET /v1/me")
		}
		s.as("app", password).do("GET /v1/me").problem(429, "THROTTLED", "")
	})
}

func TestOnlyDifferentPasswordsCountWhenTheyComeAtOnce(t *testing.T) {
	runSecured(t, func(t *testing.T, s secured) {
		var all sync.WaitGroup
		statuses := make([]int, 30)
		for i := range statuses {
			all.Go(func() { assert.Equal(t, 200, s.as("app", password).do("GET /v1/me").StatusCode) })
			all.Go(func() { statuses[i] = s.as("viewer", fmt.Sprint("guess", i)).do("GET /v1/me").StatusCode })
		}
		all.Wait()
		require.Equal(t, 10, strings.Count(fmt.Sprint(statuses), "401"), statuses)
	})
}

func TestStrangersGiveWayToUsers(t *testing.T) {
	const me = "GET /v1/me HTTP/1.1\r\nHost: localhost\r\n"
	for _, limits := range []httpapi.Options{{Connections: 5}, {Strangers: 4}} {
		runSecured(t, func(t *testing.T, s secured) {
			s.api = serve(t, s.broker, func(o *httpapi.Options) {
				o.Guard, o.Connections, o.Strangers = s.guard, limits.Connections, limits.Strangers
			})
			request := me + "Authorization: " + s.as("app", password).header[1] + "\r\n\r\n"
			early := s.raw(request)
			s.readReply(early).has("user", "app")
			var strangers []net.Conn
			for range 20 {
				strangers = append(strangers, s.raw(me+"\r\n"))
				s.readReply(strangers[len(strangers)-1]).problem(401, "UNAUTHENTICATED", "")
			}
			s.readReply(s.raw(request)).has("user", "app")
			_, err := io.WriteString(early, request)
			require.NoError(t, err)
			s.readReply(early).has("user", "app")
			open := 0
			for _, c := range strangers {
				require.NoError(t, c.SetReadDeadline(time.Now().Add(time.Millisecond)))
				if _, err := c.Read(make([]byte, 1)); err != io.EOF {
					open++
				}
			}
			require.Equal(t, 3, open)
		})
	}
}

func TestOneUserCannotHoldEveryConnection(t *testing.T) {
	runSecured(t, func(t *testing.T, s secured) {
		s.api = serve(t, s.broker, func(o *httpapi.Options) { o.Guard, o.Connections = s.guard, 13 })
		me := func(user string) string {
			return "GET /v1/me HTTP/1.1\r\nHost: localhost\r\nAuthorization: " + s.as(user, password).header[1] + "\r\n\r\n"
		}
		var held []net.Conn
		for _, user := range slices.Concat(slices.Repeat([]string{"root"}, 3), slices.Repeat([]string{"app"}, 9)) {
			held = append(held, s.raw(me(user)))
			s.readReply(held[len(held)-1]).has("user", user)
		}
		refusal := s.readReply(s.raw(me("app"))).problem(429, "QUOTA", "connections").has("setting", "limits.connections")
		require.True(t, refusal.Close)
		synctest.Wait()
		viewer := s.raw(me("viewer"))
		s.readReply(viewer).has("user", "viewer")
		_, err := io.WriteString(viewer, me("app")) // as a proxy does that keeps its connections
		require.NoError(t, err)
		s.readReply(viewer).problem(429, "QUOTA", "connections")

		require.NoError(t, held[3].Close())
		synctest.Wait()
		s.readReply(s.raw(me("app"))).has("user", "app")
	})
}

func TestHTTPAndTCPConnectionsAreCountedApart(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t, brokertest.Options{Server: func(o *server.Options) { o.Connections = 1 }})
		a := serve(t, b, func(o *httpapi.Options) { o.Connections = 1 })
		a.ok("POST /v1/topics/t/messages", "x")
		_, err := b.Client().Stats(context.Background())
		require.NoError(t, err)
		a.ok("GET /v1/topics").has("total", "1")

		surplus := a.raw("")
		synctest.Wait()
		require.NoError(t, surplus.SetReadDeadline(time.Now().Add(time.Millisecond)))
		_, err = surplus.Read(make([]byte, 1))
		require.ErrorIs(t, err, io.EOF)
	})
}

func TestAClientThatFillsTheBudgetLeavesOthersAnAllowance(t *testing.T) {
	runSecured(t, func(t *testing.T, s secured) {
		s.api = serve(t, s.broker, func(o *httpapi.Options) { o.Guard, o.InflightBytes = s.guard, 300<<10 })
		hog, other, body := s.token("root"), s.token("root"), strings.Repeat("x", 100<<10)
		s.raw("POST /v1/topics/t/messages HTTP/1.1\r\nHost: localhost\r\nContent-Length: 500000\r\nAuthorization: " + hog.header[1] + "\r\n\r\n" + body + body)
		testenv.Sleep(time.Second)
		hog.do("POST /v1/topics/t/messages", "x").problem(429, "THROTTLED", "in memory")
		for range 4 {
			other.ok("POST /v1/topics/t/messages", body[:50<<10])
		}
		other.do("POST /v1/topics/t/messages", body, body).problem(429, "THROTTLED", "in memory")
		for range 40 {
			s.ok("POST /v1/login", `{"user":"viewer",`+strings.Repeat(" ", 8000)+`"password":"`+password+`"}`)
		}
	})
}

func TestMalformedSecretsAreWrongOnes(t *testing.T) {
	runSecured(t, func(t *testing.T, s secured) {
		long := strings.Repeat("x", 20_000)
		for _, a := range []*api{s.as("", ""), s.as("", "x"), s.as("app", ""), s.as("app", "\xff\x00"), s.as("a,=\x00\xff", "x"), s.as(long, "x"), s.as("app", long),
			s.with("Authorization", "Bearer "+long)} {
			r := a.do("GET /v1/me")
			assert.Equal(t, 401, r.StatusCode, "%.40s: %.300s", a.header[1], r.body)
		}
	})
}
