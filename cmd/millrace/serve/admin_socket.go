package serve

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"time"

	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/broker/node"
	"github.com/millrace-mq/millrace/broker/server/gate"
	"github.com/millrace-mq/millrace/broker/server/inproc"
	"github.com/millrace-mq/millrace/internal/netutil"
)

// acceptPause is the wait after a failed accept, such as one for lack of descriptors.
const acceptPause = 100 * time.Millisecond

// adminSocket serves the Unix socket in the data directory. Root and the node's own user can read and change the node's
// files anyway, so their connections are an admin's, without TLS or a login.
type adminSocket struct {
	path     string
	listener *net.UnixListener
	server   *inproc.Listener
	guard    *guard.Guard
	log      *slog.Logger
}

// openAdminSocket serves the admin socket of a node that requires TLS or a login. It returns nil if the node needs no
// socket, or cannot have one. The node serves its clients all the same.
func openAdminSocket(cfg *config.Config, n *node.Node, log *slog.Logger) *adminSocket {
	secured := cfg.Security.AuthOn() || cfg.Security.TLSOn()
	if !secured || cfg.Storage.InMemory > 0 {
		return nil
	}
	path := filepath.Join(cfg.Storage.DataDir, netutil.AdminSocket)
	l, err := netutil.ListenAdminSocket(cfg.Storage.DataDir)
	if err != nil {
		if !errors.Is(err, errors.ErrUnsupported) {
			log.Warn("no admin socket: commands on this machine need an address and credentials", "path", path, "error", err)
		}
		return nil
	}
	s := &adminSocket{path: path, listener: l, server: inproc.Listen(), guard: n.Options.Server.Guard, log: log}
	go func() { _ = n.Server.Serve(s.server) }() // it fails only because the server stops
	go s.accept()
	return s
}

// accept serves connections until the socket is closed.
func (s *adminSocket) accept() {
	for {
		conn, err := s.listener.AcceptUnix()
		switch {
		case errors.Is(err, net.ErrClosed):
			return
		case err != nil:
			time.Sleep(acceptPause)
		default:
			go s.serve(conn)
		}
	}
}

// serve relays one connection to the server, until either side closes it.
func (s *adminSocket) serve(conn *net.UnixConn) {
	defer conn.Close()
	process, err := netutil.PeerProcess(conn)
	if err != nil {
		s.log.Warn("cannot identify a client of the admin socket", "error", err)
		return
	}
	login := guard.Event{Kind: guard.AuditAuth, User: fmt.Sprintf("local:uid=%d", process.UID), Peer: fmt.Sprintf("pid %d", process.PID), What: "admin socket"}
	// The socket's mode is not enough: a chmod -R, or Kubernetes applying fsGroup, can widen it.
	if process.UID != 0 && process.UID != os.Geteuid() {
		login.Kind, login.Why = guard.AuditAuthFailed, "neither root nor the broker's user"
		s.guard.Audit(login)
		return
	}
	requests := bufio.NewReader(conn)
	if _, err := requests.Peek(1); err != nil {
		return // a command has only checked that the node is running
	}
	origin := &inproc.Origin{Operator: true, Addr: netip.MustParseAddrPort("127.0.0.1:0")}
	origin.Identity.Store(gate.LocalAdmin(login.User))
	server, err := s.server.Dial(context.Background(), origin)
	if err != nil {
		return // the server is stopping
	}
	defer server.Close()
	s.guard.Audit(login)
	go func() {
		defer server.Close()
		_, _ = io.Copy(server, requests) // an error ends the connection, as its end does
	}()
	_, _ = io.Copy(conn, server) // likewise
}

// close stops accepting, and removes the socket. The data directory must still be locked, because the socket could
// otherwise be a successor's. s may be nil.
func (s *adminSocket) close() error {
	if s == nil {
		return nil
	}
	err := errors.Join(s.listener.Close(), s.server.Close())
	// A failed disk may refuse this. The next start replaces the socket.
	if failed := os.Remove(s.path); failed != nil && !errors.Is(failed, fs.ErrNotExist) {
		s.log.Warn("cannot remove the admin socket", "error", failed)
	}
	return err
}
