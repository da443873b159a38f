package prepare

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"path"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/internal/display"
)

const (
	gatewayMetricsPort = 7657
	backupMetricsPort  = 7658
)

// listen returns the address on which the host listens for the port at offset from its client port. That is all
// interfaces, because the host's name may stand for an address behind NAT, which it cannot bind. A host on loopback
// listens only there.
func (h host) listen(offset portOffset) string {
	if !config.Loopback(h.addr(offset)) {
		h.Name = ""
	}
	return h.addr(offset)
}

// listenForMetrics returns the address on which h serves health and metrics. These have no authentication, so the
// address is on loopback unless --open-metrics was given.
func (c *cluster) listenForMetrics(h host, offset portOffset) string {
	if !c.OpenMetrics && !config.Loopback(h.addr(offset)) {
		h.Name = "127.0.0.1"
	}
	return h.listen(offset)
}

// installed returns the path that a file has on its host.
func (c *cluster) installed(name string) string { return path.Join(c.ConfigDir, name) }

func addressList(hosts []host, offset portOffset) string {
	return strings.Join(addresses(hosts, offset), ",")
}

func urlList(nodes []host) string {
	return "https://" + strings.Join(addresses(nodes, apiPort), ",https://")
}

func withoutIPAddresses(names []string) []string {
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool { return net.ParseIP(name) != nil })
}

// addNode adds a node's files, apart from its key pairs.
func (w *writer) addNode(h host, bootstrap bool) {
	w.files.create(h.Dir+nodeConfigFile, w.plan.nodeConfig(h, bootstrap))
	w.files.create(h.Dir+"/cluster-secret", w.secret)
	w.files.create(h.Dir+"/peer-ca.crt", w.forPeers.encoded())
}

// nodeConfig returns the millrace.conf of a node. bootstrap is set for the nodes that form the cluster, and not for
// those that are added later.
func (c *cluster) nodeConfig(h host, bootstrap bool) string {
	var text strings.Builder
	set := func(key, value string) { fmt.Fprintf(&text, "%s = %s\n", key, value) }

	fmt.Fprintf(&text, "# The node %s. millrace config init lists all keys.\n", h.Name)
	set("storage.data_dir", c.DataDir)

	text.WriteString("\n# Health and metrics, without authentication\n")
	set("listen.http", c.listenForMetrics(h, metricsPort))

	text.WriteString("\n# Clients, the HTTP API and the console\n")
	set("auth", "on")
	set("listen.client", h.listen(clientPort))
	set("listen.api", h.listen(apiPort))
	if names := withoutIPAddresses(append([]string{h.Name}, c.Names...)); len(names) > 0 {
		set("listen.api_hosts", strings.Join(names, ","))
	}
	set("cluster.advertise_client", h.addr(clientPort))
	set("tls.cert", c.installed("tls.crt"))
	set("tls.key", c.installed("tls.key"))

	text.WriteString("\n# The other nodes\n")
	set("listen.peer", h.listen(peerPort))
	set("cluster.advertise_peer", h.addr(peerPort))
	set("cluster.join", addressList(c.Nodes, peerPort))
	set("cluster.secret_file", c.installed("cluster-secret"))
	set("cluster.tls_ca", c.installed("peer-ca.crt"))
	set("cluster.tls_cert", c.installed("peer.crt"))
	set("cluster.tls_key", c.installed("peer.key"))
	set("cluster.tls_names", peerName)
	if h.Zone != "" {
		set("cluster.zone", h.Zone)
	}
	if bootstrap {
		set("cluster.bootstrap", "on")
	}
	if h == c.Nodes[0] {
		set("cluster.admin_password_file", c.installed("admin-password"))
	}
	return text.String()
}

// addGateway adds a gateway's files, apart from its key pair.
func (w *writer) addGateway(h host) error {
	c := &w.plan
	flags := []string{
		"--addr", addressList(c.Nodes, clientPort),
		"--tls-ca", c.installed("gateway/ca.crt"),
		"--listen-cert", c.installed("gateway/tls.crt"),
		"--listen-key", c.installed("gateway/tls.key"),
		"--kafka", h.listen(clientPort),
		"--kafka-advertise", h.addr(clientPort),
		"--kafka-gateways", addressList(c.Gateways, clientPort),
		"--http", c.listenForMetrics(host{Name: h.Name, Port: gatewayMetricsPort}, 0),
	}
	w.files.create(h.Dir+gatewayEnvFile, variable("GATEWAY_FLAGS", strings.Join(flags, " ")))
	// A gateway verifies the nodes as any client does, and their certificates may be from a company's authority.
	trusted, err := w.files.read(clientTrustFile)
	if errors.Is(err, fs.ErrNotExist) {
		trusted = []byte(w.forClients.encoded())
	} else if err != nil {
		return err
	}
	w.files.create(h.Dir+"/ca.crt", string(trusted))
	return nil
}

// addClientFiles adds the environment of the command line on this machine, and that of the backup's unit.
func (w *writer) addClientFiles() {
	c := &w.plan
	w.files.create(clientEnvFile, clientEnvironment(c.Nodes, w.files.path))
	metrics := c.listenForMetrics(host{Port: backupMetricsPort}, 0)
	w.files.create(backupEnvFile, clientEnvironment(c.Nodes, c.installed)+
		variable("BACKUP_COMMAND", "cluster backup")+
		variable("BACKUP_FLAGS", "--every 5s --keep 7d --http "+metrics)+
		variable("BACKUP_STORE", "/var/lib/millrace-backup"))
}

// clientEnvironment returns the environment variables with which the command line connects to the nodes as the admin.
// locate turns the name of a prepared file into its path on the machine that will use the variables.
func clientEnvironment(nodes []host, locate func(name string) string) string {
	return variable("MILLRACE_ADDR", addressList(nodes, clientPort)) +
		variable("MILLRACE_URL", urlList(nodes)) +
		variable("MILLRACE_TLS_CA", locate(clientTrustFile)) +
		variable("MILLRACE_USER", "admin") +
		variable("MILLRACE_PASSWORD_FILE", locate(passwordFile))
}

// variable returns a line that both a shell and systemd's EnvironmentFile read.
func variable(name, value string) string { return name + "=" + display.ShellWord(value) + "\n" }
