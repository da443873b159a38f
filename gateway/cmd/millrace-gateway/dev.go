package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"strings"

	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/broker/metrics"
	brokerserver "github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/internal/node"
	"github.com/millrace-mq/millrace/internal/node/api"
)

// devFlags declares the flags of the embedded broker, and returns what runs it with the gateway.
func devFlags(fs *flag.FlagSet, g *gateway) func(context.Context) error {
	data := fs.String("data", "", "keep the data in `DIR`; by default it is temporary")
	listen := fs.String("listen", client.DefaultAddr, "`ADDRESS` of the broker, for Go clients and the command line")
	console := fs.String("api", "127.0.0.1:7680", "`ADDRESS` of the console and the HTTP API, or off")
	return func(ctx context.Context) (err error) {
		others := map[string]*string{"listen": listen, "api": console}
		for _, l := range g.listeners {
			others[l.name] = &l.addr
		}
		useFreePorts(fs, others)
		if !config.Loopback(*listen) || *console != off && !config.Loopback(*console) {
			return cli.WithCode(cli.ExitConfig, errors.New("--listen and --api must be loopback addresses, because the broker of dev has no authentication"))
		}
		if *data == "" {
			if *data, err = os.MkdirTemp("", "millrace-dev-"); err != nil {
				return err
			}
			defer func() { err = errors.Join(err, os.RemoveAll(*data)) }()
		}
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
		g.upstream.Addr, g.ports["client"] = n.Addr, n.Addr
		g.ready = func() { printBanner(g, *data) }
		return g.serve(ctx)
	}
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
	table.Add([]string{"  data", data})
	fmt.Fprintf(os.Stderr, "\nmillrace and its gateway are ready. Ctrl-C stops them.\n\n%s\n", table)
}
