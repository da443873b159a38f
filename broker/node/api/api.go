// Package api adds the HTTP API and the console to a node.
package api

import (
	"net"

	"github.com/millrace-mq/millrace/api/console"
	"github.com/millrace-mq/millrace/api/httpapi"
	"github.com/millrace-mq/millrace/broker/diagnosis/health"
	"github.com/millrace-mq/millrace/broker/node"
	"github.com/millrace-mq/millrace/broker/server"
)

// Serve serves l until the node stops, with the users, TLS settings and limits of the node's server. hosts are the
// names accepted in the Host header, besides IP addresses and localhost.
func Serve(n *node.Node, l net.Listener, hosts ...string) {
	from := &n.Options.Server
	o := httpapi.Options{Serve: n.Server.Serve, Now: n.Broker.Now, Space: n.Options.Broker.FS.Space, Console: console.Handler(), Hosts: hosts,
		TLS: n.Server.TLS(), Version: from.Version, Log: from.Log, Meters: from.Meters, InMemory: n.Broker.InMemory() > 0,
		Notices: func() []string {
			return health.LocalNotices(n.Broker.UpgradeState(), n.Server.ClusterAdmin())
		},
		Connections: from.Connections, Strangers: from.Strangers, InflightBytes: from.InflightBytes, Handles: from.Handles, Subscriptions: from.Subscriptions}
	o.Clients = n.Broker.Clients()
	if from.Auth {
		o.Guard = from.Guard
	}
	if m := n.Options.Member; m != nil {
		o.Logins = m
	}
	api := httpapi.Start(l, o)
	n.StopAPI = api.Shutdown
	n.LimitAPI = func(l server.Limits) { api.SetLimits(l.Connections, l.Handles, l.Subscriptions) }
}
