package netutil

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
)

func TestSplitAddrsIgnoresSpacesAndEmptyEntries(t *testing.T) {
	for _, list := range []string{"a:1,b:1,", " a:1 , b:1\r\n", ",a:1,,b:1"} {
		require.Equal(t, []string{"a:1", "b:1"}, SplitAddrs(list))
	}
	require.Equal(t, []string{"a:1"}, SplitAddrs("a:1 "))
	require.Equal(t, []string{","}, SplitAddrs(","))
}

func TestRace(t *testing.T) {
	errRefused, errDenied := errors.New("refused"), errors.New("denied")
	for name, c := range map[string]struct {
		addrs     string
		first     int
		want      string
		err       error
		tried     int
		discarded int
	}{
		"only the first is tried when it answers": {addrs: "up,up2", want: "up", tried: 1},
		"a refusal moves on":                      {addrs: "down, up", want: "up", tried: 2},
		"a frozen node is overtaken":              {addrs: "frozen,frozen,up", want: "up", tried: 3},
		"a late connection is closed":             {addrs: "late,up", want: "up", tried: 2, discarded: 1},
		"the list wraps around":                   {addrs: "up,up2,down", first: 2, want: "up", tried: 2},
		"a final error ends the race":             {addrs: "denied,up", err: errDenied, tried: 1},
		"all fail":                                {addrs: "down,down", err: errRefused, tried: 2},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var mu sync.Mutex
				tried, discarded := 0, 0
				connect := func(ctx context.Context, addr string) (string, error) {
					mu.Lock()
					tried++
					mu.Unlock()
					switch addr {
					case "down":
						return "", errRefused
					case "denied":
						return "", errDenied
					case "frozen":
						<-ctx.Done()
						return "", ctx.Err()
					case "late":
						<-ctx.Done()
					}
					return addr, nil
				}
				got, _, err := Race[string]{Addrs: SplitAddrs(c.addrs), First: c.first, Connect: connect,
					Discard: func(string) { discarded++ }, Final: func(err error) bool { return err == errDenied }}.Run(t.Context())
				require.ErrorIs(t, err, c.err)
				require.Equal(t, c.want, got)
				require.Equal(t, c.tried, tried)
				require.Equal(t, c.discarded, discarded)
			})
		})
	}
}
