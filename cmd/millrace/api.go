package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"strings"
	"syscall"

	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/internal/api/console"
	"github.com/millrace-mq/millrace/internal/api/httpapi"
)

// devAPIAddr is where `millrace dev` serves the HTTP API unless listen.api is set.
const devAPIAddr = "127.0.0.1:7680"

// listenAPI opens the listener of the HTTP API. It returns nil if the API is off, or if the default address of dev
// is taken, so that a second broker on a machine still starts.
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

// startAPI serves the HTTP API beside a running server, with that server's users, TLS settings and limits.
func (r *running) startAPI(dev bool, log *slog.Logger) error {
	cfg := r.config.Load()
	l, err := listenAPI(cfg, dev, log)
	if l == nil {
		return err
	}
	r.api = httpapi.Start(l, apiOptions(cfg, r, &r.options))
	return nil
}

func apiOptions(cfg *config.Config, r *running, from *server.Options) httpapi.Options {
	o := httpapi.Options{Serve: r.server.Serve, Now: r.broker.Now, TLS: from.TLS, Version: from.Version, Log: from.Log, Meters: r.meters, Space: r.disk.Space, Console: console.Handler(),
		Connections: from.Connections, InflightBytes: from.InflightBytes, Handles: from.Handles, Subscriptions: from.Subscriptions}
	if from.Auth {
		o.Guard = from.Guard
	}
	if host, _, err := net.SplitHostPort(cfg.Listen.API); err == nil && host != "" {
		o.Hosts = append(o.Hosts, host)
	}
	if name, err := os.Hostname(); err == nil {
		o.Hosts = append(o.Hosts, name)
	}
	if cfg.Listen.APIHosts != "off" {
		o.Hosts = append(o.Hosts, strings.Split(strings.ReplaceAll(cfg.Listen.APIHosts, " ", ""), ",")...)
	}
	return o
}

// apiAddr is where the HTTP API is served; empty = nowhere.
func (r *running) apiAddr() string {
	if r.api == nil {
		return ""
	}
	return r.api.Addr()
}

// stopAPI lets HTTP requests finish until ctx ends. It comes before the server stops, because they need it.
func (r *running) stopAPI(ctx context.Context) error {
	if r.api == nil {
		return nil
	}
	return r.api.Shutdown(ctx)
}

// apiURL is the address of the API and the console for people.
func apiURL(cfg *config.Config, addr string) string {
	if cfg.Security.TLSOn() {
		return "https://" + addr + "/"
	}
	return "http://" + addr + "/"
}
