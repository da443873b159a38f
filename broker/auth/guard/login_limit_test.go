package guard

import (
	"context"
	"fmt"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/auth"
)

var shared = netip.MustParseAddr("192.0.2.1")

// flood is a limiter with clients that keep failing.
type flood struct {
	LoginLimiter
	guesses atomic.Int64
}

// startFlood runs clients until the test ends. With hangUp they do not wait for their refusals.
func startFlood(t *testing.T, clients int, hangUp bool, attempt func(i int) LoginAttempt) *flood {
	f := new(flood)
	var running sync.WaitGroup
	for i := range clients {
		running.Go(func() {
			for t.Context().Err() == nil {
				ctx, cancel := context.WithCancel(t.Context())
				_, err := f.Check(ctx, attempt(i), func() bool {
					f.guesses.Add(1)
					if hangUp {
						cancel()
					}
					return true
				})
				cancel()
				if err != nil {
					time.Sleep(time.Second)
				}
			}
		})
	}
	t.Cleanup(func() {
		running.Wait()
		time.Sleep(2 * LoginPenalty)
		f.mu.Lock()
		defer f.mu.Unlock()
		require.Empty(t, f.queues)
		require.Zero(t, f.waiting)
	})
	return f
}

// logIn returns how many guesses were checked while a right password waited.
func (f *flood) logIn(t *testing.T, a LoginAttempt) (ahead int) {
	synctest.Wait()
	before := f.guesses.Load()
	_, err := f.Check(t.Context(), a, func() bool {
		ahead = int(f.guesses.Load() - before)
		return false
	})
	require.NoError(t, err)
	return ahead
}

func TestRightPasswordPassesAmongConcurrentStaleClients(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		app := LoginAttempt{Addr: shared, User: "app", Timeout: 4 * time.Second}
		f := startFlood(t, 75, false, func(int) LoginAttempt { return app })
		for range 100 {
			f.logIn(t, app)
			time.Sleep(330 * time.Millisecond)
		}
	})
}

func TestGuessesAreBoundedHoweverTheyAreSent(t *testing.T) {
	for name, attempt := range map[string]func(int) LoginAttempt{
		"one user":       func(int) LoginAttempt { return LoginAttempt{Addr: shared, User: "app"} },
		"many users":     func(i int) LoginAttempt { return LoginAttempt{Addr: shared, User: fmt.Sprint(i)} },
		"forged clients": func(i int) LoginAttempt { return LoginAttempt{Addr: shared, Client: fmt.Sprint(i), Relayed: true} },
		"one IPv6 host":  func(i int) LoginAttempt { return LoginAttempt{Addr: netip.MustParseAddr(fmt.Sprint("2001:db8::", i))} },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := startFlood(t, 1000, true, attempt)
				time.Sleep(20*time.Second - time.Millisecond)
				const free = auth.FailuresAtOnce + 3
				require.EqualValues(t, 20*20+free, f.guesses.Load())
				f.mu.Lock()
				waiting := f.waiting
				f.mu.Unlock()
				require.Less(t, waiting, defaultMaxWaiting)
				require.Zero(t, f.logIn(t, LoginAttempt{Addr: netip.MustParseAddr("192.0.2.2"), User: "app"}))
			})
		})
	}
}

func TestUsersAndClientsOfAnAddressTakeTurns(t *testing.T) {
	for name, attempt := range map[string]func(int) LoginAttempt{
		"another user":   func(int) LoginAttempt { return LoginAttempt{Addr: shared, User: "other"} },
		"another client": func(i int) LoginAttempt { return LoginAttempt{Addr: shared, Client: "guesser", User: fmt.Sprint(i)} },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := startFlood(t, 1000, true, attempt)
				time.Sleep(3 * time.Second)
				require.LessOrEqual(t, f.logIn(t, LoginAttempt{Addr: shared, User: "app"}), LoginSlots)
			})
		})
	}
}

func TestRightPasswordsAreNeverTooMany(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := LoginLimiter{MaxWaiting: 10}
		results := make(chan error)
		for range 100 {
			go func() {
				_, err := l.Check(t.Context(), LoginAttempt{Addr: shared}, func() bool {
					time.Sleep(time.Second)
					return false
				})
				results <- err
			}()
		}
		for range 100 {
			require.NoError(t, <-results)
		}
	})
}

func TestFailuresWithoutATurnAreThrottledOnlyAfterTheFirstFew(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l LoginLimiter
		for range auth.FailuresAtOnce {
			require.False(t, l.Fail(t.Context(), LoginAttempt{Addr: shared}))
		}
		require.True(t, l.Fail(t.Context(), LoginAttempt{Addr: shared}))
		require.False(t, l.Fail(t.Context(), LoginAttempt{Addr: shared.Next()}))
	})
}
