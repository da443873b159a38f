package cli

import (
	"context"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/internal/netutil"
	"github.com/millrace-mq/millrace/internal/textfile"
)

// installedConfig is the configuration file of a node that was installed as a service.
const installedConfig = "/etc/millrace/millrace.conf"

// probeTimeout bounds the checks of what is running on this machine.
const probeTimeout = time.Second

// useLocalNode makes a command without any connection setting use the admin socket of the node on this machine, if
// there is one and this user may open it. Otherwise the command goes to the default address in c.Addr.
func (c *Call) useLocalNode(ctx context.Context) {
	isSet := func(s Setting) bool { return s.Origin != OriginDefault }
	if c.Dialer != nil || c.context != "" || slices.ContainsFunc(c.settings, isSet) {
		return
	}
	dir, addr := c.localNode()
	if dir == "" {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	if !connected(netutil.DialAdminSocket(ctx, dir)) {
		return
	}
	// If another broker has the default address, such as that of millrace dev, the command is meant for that one.
	defaultMayBeOther := addr != c.Addr && connected(netutil.Dialer{}.DialContext(ctx, "tcp", c.Addr))
	if defaultMayBeOther && !resolvesTo(ctx, addr, c.Addr) {
		return
	}
	c.adminSocket = true
	c.Addr, c.settings[0].Value = addr, addr
	c.login.noRouting = true // the node forwards, because the others would ask for credentials
	c.Dialer = func(ctx context.Context, _, to string) (net.Conn, error) {
		if to != addr {
			return nil, fmt.Errorf("the admin socket reaches only this node; to reach %s, give --addr and credentials", to)
		}
		return netutil.DialAdminSocket(ctx, dir)
	}
}

// UsesAdminSocket reports whether the command reaches the node on this machine through its admin socket. It then cannot
// connect to other nodes.
func (c *Call) UsesAdminSocket() bool { return c.adminSocket }

// localNode returns the data directory and the client address of the node on this machine, from the sources that the
// node reads: the environment, as in a container, and its configuration file. dir is empty if they name none. The
// default ./data does not count, so that the current directory never decides where a command goes.
func (c *Call) localNode() (dir, addr string) {
	src := config.Sources{File: c.expandHome(c.Getenv("MILLRACE_CONFIG", installedConfig)), Env: c.Env}
	// Reading a pipe would block, or take its text from the node.
	if info, err := os.Stat(src.File); err == nil && info.Mode().IsRegular() {
		src.Text, _ = textfile.ReadFile(src.File, config.MaxFileBytes) // a user who may not read it has no socket
	}
	dir = src.Lookup("storage.data_dir")
	host, port, err := net.SplitHostPort(src.Lookup("listen.client"))
	if err != nil || port == "0" {
		return dir, c.Addr
	}
	if host == "" || host == "localhost" || net.ParseIP(host).IsUnspecified() {
		host = "127.0.0.1"
	}
	return dir, net.JoinHostPort(host, port)
}

// resolvesTo reports whether a node that listens at addr has the IPv4 address and port of target. Like net.Listen, it
// takes the first IPv4 address of a name.
func resolvesTo(ctx context.Context, addr, target string) bool {
	host, port, err := net.SplitHostPort(addr)
	if err != nil || !strings.HasSuffix(target, ":"+port) {
		return false
	}
	ips, err := net.DefaultResolver.LookupIP(ctx, "ip4", host)
	return err == nil && net.JoinHostPort(ips[0].String(), port) == target
}

// connected reports whether a dial has succeeded, and closes its connection.
func connected(conn net.Conn, err error) bool {
	if err == nil {
		conn.Close()
	}
	return err == nil
}
