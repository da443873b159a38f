package monitoring

import (
	"bufio"
	"compress/gzip"
	"fmt"
	"io"
	"net"
	nethttp "net/http"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/promtest"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

// raw sends a request as it stands and returns the answer's code and body.
func (f *fixture) raw(request string) (int, string) {
	f.t.Helper()
	c, err := memnet.Dial(f.t.Context(), "tcp", f.Addr())
	require.NoError(f.t, err)
	defer c.Close()
	_, err = io.WriteString(c, request)
	require.NoError(f.t, err)
	r, err := nethttp.ReadResponse(bufio.NewReader(c), &nethttp.Request{Method: strings.Fields(request)[0]})
	require.NoError(f.t, err)
	defer r.Body.Close()
	body, err := io.ReadAll(r.Body)
	require.NoError(f.t, err)
	return r.StatusCode, string(body)
}

func TestNamesThatABrowserMayBeMadeToBelieveInAreNotServed(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		f := begin(t, Options{})
		for host, want := range map[string]int{
			"127.0.0.1": 200, "127.0.0.1:7655": 200, "127.9.9.9": 200, "[::1]:7655": 200, "[::1]": 200, "localhost": 200, "LocalHost.:1": 200, "a.localhost": 200,
			"evil.example": 421, "evil.example:7655": 421, "localhost.evil.example": 421, "127.0.0.1.evil.example": 421, "notlocalhost": 421,
			"10.0.0.1": 421, "[fe80::1]": 421, "": 421,
		} {
			for _, p := range paths {
				if p.path == "/debug/pprof/" && want == 200 {
					continue
				}
				code, body := f.raw(fmt.Sprintf("GET %s HTTP/1.1\r\nHost: %s\r\n\r\n", p.path, host))
				if want == 200 && p.path != "/livez" {
					require.NotEqual(t, 421, code, "%s at %q: %s", p.path, host, body)
					continue
				}
				require.Equal(t, want, code, "%s at %q: %s", p.path, host, body)
			}
		}
	})
}

func TestNothingIsChangedAndNoBodyIsTaken(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		f := begin(t, Options{})
		for _, method := range []string{"POST", "PUT", "DELETE", "PATCH", "OPTIONS", "CONNECT", "TRACE", "BREW"} {
			for _, p := range paths {
				code, _ := f.raw(fmt.Sprintf("%s %s HTTP/1.1\r\nHost: localhost\r\nContent-Length: 0\r\n\r\n", method, p.path))
				require.GreaterOrEqual(t, code, 400, "%s %s", method, p.path)
			}
		}
		code, _ := f.raw("GET /livez HTTP/1.1\r\nHost: localhost\r\nContent-Length: 5\r\n\r\nhello")
		require.Equal(t, 413, code)
		code, _ = f.raw("GET /livez HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n0\r\n\r\n")
		require.Equal(t, 413, code)
		code, _ = f.raw("GET /livez HTTP/1.1\r\nHost: localhost\r\nContent-Length: 999999999999\r\n\r\n")
		require.Equal(t, 413, code, "it is answered although nothing of the body comes")
		code, _ = f.raw("GET /livez HTTP/1.1\r\nHost: localhost\r\nX: " + strings.Repeat("x", 2*maxHeader) + "\r\n\r\n")
		require.Equal(t, 431, code)
		code, body := f.raw("HEAD /livez HTTP/1.0\r\nHost: localhost\r\n\r\n")
		require.Equal(t, 200, code)
		require.Empty(t, body)
	})
}

func TestConnectionsAreBounded(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		f := begin(t, Options{})
		var list []net.Conn
		for range maxConnections {
			c, err := memnet.Dial(f.t.Context(), "tcp", f.Addr())
			require.NoError(t, err)
			defer c.Close()
			list = append(list, c)
		}
		synctest.Wait()
		require.EqualValues(t, maxConnections, f.open.Load())
		more, err := memnet.Dial(f.t.Context(), "tcp", f.Addr())
		require.NoError(t, err)
		defer more.Close()
		_, err = more.Read(make([]byte, 1))
		require.Error(t, err, "it is closed")
		require.Equal(t, uint64(1), f.refused.Load())
		require.NoError(t, list[0].Close())
		synctest.Wait()
		require.Less(t, f.open.Load(), int64(maxConnections))
		code, _ := f.get("/livez")
		require.Equal(t, 200, code)
	})
}

func TestProfilesAreBounded(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		f := begin(t, Options{})
		for path, want := range map[string]int{
			"/debug/pprof/": 200, "/debug/pprof/goroutine?debug=1": 200, "/debug/pprof/cmdline": 200, "/debug/pprof/heap": 200,
			"/debug/pprof/profile?seconds=61": 400, "/debug/pprof/trace?seconds=11": 400, "/debug/pprof/profile?seconds=-1": 400, "/debug/pprof/profile?seconds=x": 400,
			"/debug/pprof/profile?seconds=0": 400, "/debug/pprof/trace?seconds=NaN": 400, "/debug/pprof/heap?seconds=0.1": 200, // rounded up
			"/debug/pprof/none": 404,
		} {
			code, body := f.get(path)
			require.Equal(t, want, code, "%s: %s", path, body)
		}
	})
}

func TestNumbersAreCompressedWhenAsked(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		f, _ := launch(t, Options{})
		r, err := nethttp.NewRequest("GET", "http://"+f.Addr()+"/metrics", nil)
		require.NoError(t, err)
		r.Header.Set("Accept-Encoding", "gzip")
		answer, err := f.client.Transport.RoundTrip(r)
		require.NoError(t, err)
		defer answer.Body.Close()
		require.Equal(t, "gzip", answer.Header.Get("Content-Encoding"))
		require.Equal(t, "text/plain; version=0.0.4; charset=utf-8", answer.Header.Get("Content-Type"))
		z, err := gzip.NewReader(answer.Body)
		require.NoError(t, err)
		body, err := io.ReadAll(z)
		require.NoError(t, err)
		text, err := promtest.Parse(string(body))
		require.NoError(t, err)
		require.NotNil(t, text["millrace_topics"])
	})
}
