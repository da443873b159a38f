package httpapi_test

import (
	"fmt"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/protocol/access"
)

// sendGuesses sends different passwords, each on its own connection, and does not wait for the answers.
func (s secured) sendGuesses(n int, user, forwardedFor string) {
	for i := range n {
		authorization := s.as(user, fmt.Sprint("guess", i)).header[1]
		s.raw("GET /v1/me HTTP/1.1\r\nHost: localhost\r\nX-Forwarded-For: " + forwardedFor + "\r\nAuthorization: " + authorization + "\r\n\r\n")
		synctest.Wait()
	}
}

// failedLogins returns the number of wrong secrets that were checked.
func (s secured) failedLogins() int {
	synctest.Wait()
	for _, stat := range s.guard.Stats() {
		if stat.Name == "audit_auth_failed" {
			return int(stat.Value)
		}
	}
	return 0
}

func TestAKnownPasswordWaitsForEarlierGuessesAndIsAccepted(t *testing.T) {
	runSecured(t, func(t *testing.T, s secured) {
		s.with("Connection", "close").as("app", password).ok("GET /v1/me")
		const guesses, atOnce = 42, auth.FailuresAtOnce + guard.LoginSlots
		s.sendGuesses(guesses, "app", "10.0.0.9")
		s.token("app").ok("GET /v1/me")
		require.Equal(t, atOnce, s.failedLogins(), "a token does not wait")

		s.with("X-Forwarded-For", "10.0.0.1").as("app", password).ok("GET /v1/me")
		s.ok("POST /v1/login", `{"user":"viewer","password":"`+password+`"}`)
		require.Less(t, s.failedLogins(), guesses, "other clients of a proxy go ahead")

		s.with("X-Forwarded-For", "10.0.0.9").as("app", password).ok("GET /v1/me")
		require.Equal(t, guesses, s.failedLogins())
	})
}

func TestAStalePasswordIsCheckedOnceUntilTheUsersChange(t *testing.T) {
	runSecured(t, func(t *testing.T, s secured) {
		s.with("Authorization", "Digest x").do("GET /v1/me").problem(401, "UNAUTHENTICATED", "neither")
		early := s.as("app", "the next password")
		for range 30 {
			early.do("GET /v1/me").problem(401, "UNAUTHENTICATED", "invalid")
		}
		require.Equal(t, 1, s.failedLogins())
		_, err := s.admin.PutUser(t.Context(), "app", access.UserChange{Password: new("the next password")})
		require.NoError(t, err)
		early.ok("GET /v1/me")
	})
}

func TestOnlyDifferentPasswordsCountWhenTheyComeAtOnce(t *testing.T) {
	runSecured(t, func(t *testing.T, s secured) {
		var all sync.WaitGroup
		for i := range 30 {
			all.Go(func() { assert.Equal(t, 200, s.as("app", password).do("GET /v1/me").StatusCode) })
			all.Go(func() { assert.Equal(t, 401, s.as("app", fmt.Sprint("guess", i%3)).do("GET /v1/me").StatusCode) })
		}
		all.Wait()
		require.Equal(t, 3, s.failedLogins())
	})
}
