package main

import (
	"net"

	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/serve"
	"github.com/millrace-mq/millrace/protocol/adminwire"
)

// This file implements --from-node, with which one command line suits every node of every deployment.

// The ports that --from-node opens unless flags name others.
const (
	kafkaPort  = "9092"
	statusPort = "7657"
)

// takeDefaults gives the flags that are missing their values from the node's configuration. Kafka clients then reach the
// gateway at the same interfaces and by the same name as the node's own clients.
func (g nodeGateway) takeDefaults(cfg *config.Config) error {
	g.insecure = g.insecureWith(cfg)
	if err := g.setDefault(statusFlag, withPort(cfg.Listen.HTTP, statusPort)); err != nil {
		return err
	}
	if err := g.setDefault("kafka", withPort(cfg.Listen.Client, kafkaPort)); err != nil {
		return err
	}

	_, port, err := net.SplitHostPort(g.flags.Lookup("kafka").Value.String())
	if err != nil {
		return nil // the listener is off, or configure reports its address
	}
	// The other gateways could not know an address that only this one's flags have.
	if !cli.Given(g.flags, "kafka-advertise") && !cli.Given(g.flags, "kafka-gateways") {
		g.membersPort = port
	}
	return g.setDefault("kafka-advertise", withPort(serve.AdvertisedToClients(cfg), port))
}

// insecureWith returns the value of --insecure in a process that starts with the node's configuration cfg.
func (g nodeGateway) insecureWith(cfg *config.Config) bool {
	if g.fromNode && !cli.Given(g.flags, "insecure") {
		return cfg.Security.Insecure == "on"
	}
	return g.insecure
}

// setDefault sets a flag unless it was given, or the value is empty.
func (g nodeGateway) setDefault(flag, value string) error {
	if value == "" || cli.Given(g.flags, flag) {
		return nil
	}
	return g.flags.Set(flag, value)
}

// withPort returns the host of addr with another port, or "" if addr is not an address, such as off.
func withPort(addr, port string) string {
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		return ""
	}
	return net.JoinHostPort(host, port)
}

// gatewaysOfMembers returns the Kafka address that each member of a cluster has if it runs a gateway on the port.
func gatewaysOfMembers(cluster adminwire.Admin, port string) (addrs []string) {
	routes, err := cluster.Routes("")
	if err != nil {
		return nil // only a topic can cause an error
	}
	for _, member := range routes.Nodes {
		if addr := withPort(member.Client, port); addr != "" {
			addrs = append(addrs, addr)
		}
	}
	return addrs
}
