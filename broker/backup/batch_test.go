package backup

import (
	"context"
	"io"
	"net"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

// slowConn reads 40 kB a second.
type slowConn struct{ net.Conn }

const byteTime = 25 * time.Microsecond

func (c slowConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p[:min(len(p), 8<<10)])
	time.Sleep(time.Duration(n) * byteTime)
	return n, err
}

func TestTransfersAdaptToASlowLink(t *testing.T) {
	soak.Exhaustive(t)
	testenv.Run(t, func(t *testing.T) {
		s := clusterSite(t, clustertest.Options{Nodes: 1})
		made(t, s.cl, "t", partitions(1))
		sent(t, s.cl, "t", strings.Repeat("x", 800<<10))
		s.dial = func(ctx context.Context, network, addr string) (net.Conn, error) {
			far, err := s.cluster.Dial(ctx, network, addr)
			if err != nil {
				return nil, err
			}
			near, link := net.Pipe()
			relay := func(to, from net.Conn) {
				defer to.Close()
				_, _ = io.Copy(to, slowConn{from})
			}
			go relay(far, link)
			go relay(link, far)
			return near, nil
		}
		file := filepath.Join(t.TempDir(), "t.tar")
		for _, args := range [][]string{{"cluster", "backup", file}, {"topics", "restore", "t", file, "--as", "copy"}} {
			got := s.command(t.Context(), args...)
			require.Equal(t, cli.ExitOK, got.code, got.stderr)
		}
		testenv.Sleep(time.Second) // ends the relays
	})
}
