package serve

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"strings"
	"syscall"

	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/broker/node/api"
)

// devAPIAddr is where `millrace dev` serves the HTTP API unless listen.api is set.
const devAPIAddr = "127.0.0.1:7680"

// listenAPI opens the listener of the HTTP API, or returns nil if the API is off. millrace dev (dev) turns the API on
// by default, at devAPIAddr, or at a free port if the client port is a free one too. If that default address is taken,
// it warns and returns nil, so that a second broker on a machine still starts.
func listenAPI(cfg *config.Config, dev bool, log *slog.Logger) (net.Listener, error) {
	addr, implied := cfg.Listen.API, dev && cfg.Origin("listen.api").Source == config.SourceDefault
	switch {
	case implied && strings.HasSuffix(cfg.Listen.Client, ":0"):
		addr = "127.0.0.1:0"
	case implied:
		addr = devAPIAddr
	case addr == "off":
		return nil, nil
	}
	l, err := net.Listen("tcp", addr)
	switch {
	case err == nil:
		return l, nil
	case implied && errors.Is(err, syscall.EADDRINUSE):
		log.Warn("no HTTP API: the default address is taken, perhaps by another broker; name one with --api, or --api off", "addr", addr)
		return nil, nil
	}
	return nil, fmt.Errorf("listen.api: cannot listen at %s: %w; name another address with --api, or --api off", addr, err)
}

// startAPI serves the HTTP API, if it is on. Besides IP addresses and localhost, it accepts these names in the Host
// header: the host of listen.api, the machine's own name, and listen.api_hosts.
func (r *running) startAPI(dev bool, log *slog.Logger) error {
	cfg := r.config.Load()
	l, err := listenAPI(cfg, dev, log)
	if l == nil {
		return err
	}
	var hosts []string
	if host, _, err := net.SplitHostPort(cfg.Listen.API); err == nil && host != "" {
		hosts = append(hosts, host)
	}
	if name, err := os.Hostname(); err == nil {
		hosts = append(hosts, name)
	}
	if cfg.Listen.APIHosts != "off" {
		hosts = append(hosts, strings.Split(strings.ReplaceAll(cfg.Listen.APIHosts, " ", ""), ",")...)
	}
	api.Serve(r.node, l, hosts...)
	r.apiAddr = l.Addr().String()
	return nil
}

// apiURL is the address of the API and the console for display.
func apiURL(cfg *config.Config, addr string) string {
	if cfg.Security.TLSOn() {
		return "https://" + addr + "/"
	}
	return "http://" + addr + "/"
}
