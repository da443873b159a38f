package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"runtime"
	"strings"
	"syscall"

	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/broker/metrics"
	"github.com/millrace-mq/millrace/broker/monitoring"
	"github.com/millrace-mq/millrace/broker/node"
	"github.com/millrace-mq/millrace/broker/node/api"
	brokerserver "github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
)

// healthPort is where millrace dev, too, serves health and metrics.
const healthPort = ":7655"

// devFlags declares the flags of millrace-gateway dev, and returns the function that runs the command after they are
// parsed. That function starts an embedded broker with its console and health checks, and then the gateway, which
// reaches the broker in memory. The broker has no authentication, so it may listen only on loopback. Without a data
// directory, a temporary one is used and removed at the end.
func devFlags(fs *flag.FlagSet, g *gateway) func(context.Context) error {
	data := fs.String("data", "", "keep the data in `DIR`; by default in MILLRACE_STORAGE_DATA_DIR, or else in a temporary directory")
	listen := fs.String("listen", client.DefaultAddr, "`ADDRESS` of the broker, for Go clients and the command line")
	console := fs.String("api", "127.0.0.1:7680", "`ADDRESS` of the console and the HTTP API, or off")
	health := fs.String("broker-http", "127.0.0.1"+healthPort, "`ADDRESS` of the broker's health checks and metrics, or off; if the default is in use, they are off")
	return func(ctx context.Context) (err error) {
		// Collect every address that the command listens on, for useFreePorts.
		addrByFlag := map[string]*string{"listen": listen, "api": console, "broker-http": health}
		for _, l := range g.listeners {
			addrByFlag[l.name] = &l.addr
		}
		// The health checks have a default port. If the user has given that port to another flag, that flag gets it, and
		// the health checks are turned off.
		healthIsDefault := !cli.Given(fs, "broker-http")
		fs.Visit(func(f *flag.Flag) {
			if healthIsDefault && strings.HasSuffix(f.Value.String(), healthPort) {
				*health = off
			}
		})
		// If one address has port 0, all default addresses get free ports too, so that several instances can run.
		useFreePorts(fs, addrByFlag)
		if !config.Loopback(*listen) || *console != off && !config.Loopback(*console) {
			return cli.WithCode(cli.ExitConfig, errors.New("--listen and --api must be loopback addresses, because the broker of dev has no authentication"))
		}
		// Choose the data directory. The variable is read as in millrace dev, since the container image has no temporary
		// directory.
		*data = cmp.Or(*data, os.Getenv("MILLRACE_STORAGE_DATA_DIR"))
		if *data == "" {
			if *data, err = os.MkdirTemp("", "millrace-dev-"); err != nil {
				return err
			}
			defer func() { err = errors.Join(err, os.RemoveAll(*data)) }()
		}
		// Start the broker, and then its console and health checks.
		n, stop, err := node.Embed(*data, *listen, brokerserver.Options{Log: g.log, Version: version, Meters: metrics.NewMeters()})
		if err != nil {
			return fmt.Errorf("the broker cannot start: %w; see --listen and --data, or serve a running broker with --addr instead of dev", err)
		}
		defer func() { err = errors.Join(err, stop()) }()
		if *console != off {
			socket, err := g.listen("api", *console)
			if err != nil {
				return err
			}
			api.Serve(n, socket)
		}
		web, err := serveHealth(g, n, *health, healthIsDefault)
		if err != nil {
			return err
		}
		if web != nil {
			context.AfterFunc(ctx, web.Drain)
			defer func() { err = errors.Join(err, web.Close()) }()
		}
		// Connect the gateway to the broker in memory, and serve until ctx ends.
		g.useLocalNode()
		g.attach(n)
		g.ports["client"] = n.Addr
		g.ready = func() { printBanner(g, *data) }
		return g.serve(ctx)
	}
}

// serveHealth serves the health checks and metrics of the embedded broker of dev at addr. It returns a nil server if
// addr is off. optional says that addr is only the default. If that port is in use, perhaps by another instance, the
// command goes on without health checks instead of failing.
func serveHealth(g *gateway, n *node.Node, addr string, optional bool) (*monitoring.Server, error) {
	if addr == off || addr == "" {
		return nil, nil
	}
	socket, err := g.listen("broker-http", addr)
	if optional && errors.Is(err, syscall.EADDRINUSE) {
		g.log.Warn("the broker's health checks and metrics are off", "error", err)
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	web := monitoring.Start(socket, monitoring.Options{Log: g.log, Meters: n.Options.Server.Meters, Version: version, Revision: revision, GoVersion: runtime.Version()})
	web.Attach(n.Broker, n.Server)
	return web, nil
}

// useFreePorts gives every default address port 0 if one address has it, so that several instances can run.
func useFreePorts(fs *flag.FlagSet, addrs map[string]*string) {
	free := false
	for _, addr := range addrs {
		free = free || strings.HasSuffix(*addr, ":0")
	}
	for name, addr := range addrs {
		if free && !cli.Given(fs, name) {
			*addr = "127.0.0.1:0"
		}
	}
}

func printBanner(g *gateway, data string) {
	table := cli.NewTextTable()
	for _, l := range g.listeners {
		table.Add([]string{"  " + l.clients + " clients", g.ports[l.name]})
	}
	table.Add([]string{"  Go clients", g.ports["client"]})
	if addr := g.ports["api"]; addr != "" {
		table.Add([]string{"  console", "http://" + addr + "/"})
	}
	if addr := g.ports["broker-http"]; addr != "" {
		table.Add([]string{"  health, metrics", "http://" + addr + "/"})
	}
	table.Add([]string{"  data", data})
	fmt.Fprintf(stderr, "\nmillrace and its gateway are ready. Ctrl-C stops them.\n\n%s\n", table)
}
