package prepare

import (
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"net"
	"net/netip"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/internal/textfile"
)

const (
	planFile    = "authority/cluster.json"
	planVersion = 1

	defaultNodePort    = 7654
	defaultGatewayPort = 9092
)

// portOffset is the distance of a port from the client port.
type portOffset int

const (
	clientPort  portOffset = 0
	metricsPort portOffset = 1
	peerPort    portOffset = 2
	apiPort     portOffset = 26
)

// cluster is the content of planFile: what cluster issue must know about a prepared cluster.
type cluster struct {
	Version     int      `json:"version"`
	Nodes       []host   `json:"nodes,omitempty"`
	Gateways    []host   `json:"gateways,omitempty"`
	Release     *release `json:"release,omitempty"` // in place of nodes and gateways
	Names       []string `json:"names,omitempty"`   // further names by which clients connect
	ConfigDir   string   `json:"config_dir"`
	DataDir     string   `json:"data_dir"`
	OpenMetrics bool     `json:"open_metrics"`
}

// host is a node or a gateway.
type host struct {
	Name string `json:"name"`
	Port int    `json:"port"`
	Dir  string `json:"dir"` // of its files, within the prepared directory
	Zone string `json:"zone,omitempty"`
}

// readPlan reads the description of the cluster that cluster prepare has left in root, from which cluster issue
// continues. Operators edit that file by hand, so a syntax error is reported with its line.
func readPlan(root string) (c cluster, err error) {
	name := filepath.Join(root, planFile)
	text, err := textfile.ReadFile(name, textfile.MaxFileBytes)
	if err != nil {
		return c, fmt.Errorf("name the directory that millrace cluster prepare wrote: %w", err)
	}
	text = textfile.Decode(text)
	if err := json.Unmarshal(text, &c); err != nil {
		if syntax, ok := errors.AsType[*json.SyntaxError](err); ok { // the file is edited by hand when a node is retired
			line := 1 + strings.Count(string(text[:syntax.Offset]), "\n")
			return c, fmt.Errorf("%s:%d: %w; JSON allows no comments, and no comma after a last entry", name, line, err)
		}
		return c, fmt.Errorf("%s: %w", name, err)
	}
	if c.Version != planVersion {
		return c, fmt.Errorf("%s has version %d, and this release reads version %d", name, c.Version, planVersion)
	}
	return c, nil
}

// add adds the nodes, gateways and further DNS names of a command line to the plan, and checks that no two listeners
// would share an address.
func (c *cluster) add(nodes, gateways, names []string) (err error) {
	if c.Release != nil && len(nodes)+len(gateways) > 0 {
		return cli.Usagef("a Helm release takes no hosts: its certificates cover any number of nodes and gateways")
	}
	if c.Nodes, err = appendHosts(c.Nodes, nodes, "nodes", defaultNodePort); err != nil {
		return err
	}
	if c.Gateways, err = appendHosts(c.Gateways, gateways, "gateways", defaultGatewayPort); err != nil {
		return err
	}
	for _, text := range splitLists(names) {
		name, err := parseName(text)
		if err != nil {
			return err
		}
		if !slices.Contains(c.Names, name) {
			c.Names = append(c.Names, name)
		}
	}
	return c.checkPorts()
}

// splitLists splits arguments at commas and spaces, so that hosts can also be given as one list, mq1,mq2,mq3, as for
// --addr.
func splitLists(args []string) []string {
	return strings.Fields(strings.ReplaceAll(strings.Join(args, " "), ",", " "))
}

// appendHosts parses lists of HOST or HOST:PORT, and appends them to hosts. Each gets a directory below parent, named
// after the host, and also after the port if the host is listed already.
func appendHosts(hosts []host, args []string, parent string, defaultPort int) ([]host, error) {
	for _, text := range splitLists(args) {
		name, port, err := net.SplitHostPort(text)
		if err != nil {
			name, port = text, strconv.Itoa(defaultPort)
		}
		var h host
		const maxPort = math.MaxUint16 - int(apiPort)
		if h.Port, err = strconv.Atoi(port); err != nil || h.Port < 1 || h.Port > maxPort {
			return nil, cli.Usagef("%q is not HOST, or HOST:PORT with a port from 1 to %d", text, maxPort)
		}
		if h.Name, err = parseName(name); err != nil {
			return nil, err
		}
		h.Dir = parent + "/" + strings.ReplaceAll(h.Name, ":", "_") // scp and Windows give a colon a meaning
		if slices.ContainsFunc(hosts, func(other host) bool { return other.Name == h.Name }) {
			h.Dir += "_" + port
		}
		for _, other := range hosts {
			if other.addr(clientPort) == h.addr(clientPort) {
				return nil, cli.Usagef("%s is already one of the %s", text, parent)
			}
		}
		hosts = append(hosts, h)
	}
	return hosts, nil
}

// dnsName requires a letter in the last label, so that a mistyped IP address does not pass.
var dnsName = regexp.MustCompile(`^(\w[-\w]{0,62}\.)*(\d[-\w]*)?[a-z][-\w]{0,62}$`)

const maxNameLength = 253

// parseName returns the canonical form of a DNS name or an IP address.
func parseName(text string) (string, error) {
	if ip, err := netip.ParseAddr(strings.Trim(text, "[]")); err == nil && !ip.IsUnspecified() && ip.Zone() == "" {
		return ip.Unmap().String(), nil
	}
	name := strings.ToLower(strings.TrimSuffix(text, "."))
	if len(name) > maxNameLength || !dnsName.MatchString(name) {
		return "", cli.Usagef("%q is not a DNS name or an IP address that others can connect to", text)
	}
	return name, nil
}

// checkPorts refuses a plan in which two listeners would have the same address. A node uses several ports at fixed
// offsets from its client port, so those of two nodes on one host can collide.
func (c *cluster) checkPorts() error {
	addrs := addresses(c.Gateways, clientPort)
	for _, offset := range []portOffset{clientPort, metricsPort, peerPort, apiPort} {
		addrs = append(addrs, addresses(c.Nodes, offset)...)
	}
	for i, addr := range addrs {
		if slices.Contains(addrs[:i], addr) {
			return cli.Usagef("two listeners would use %s: choose ports that are 100 apart", addr)
		}
	}
	return nil
}

// plainPath needs no quotes in a configuration file, a shell or a unit's list of flags.
var plainPath = regexp.MustCompile(`^[-\pL\pN_./@+]+$`)

// checkPaths refuses a --config-dir or --data-dir that would need quoting, since the paths are written unquoted into
// the generated files.
func (c *cluster) checkPaths() error {
	for _, dir := range []string{c.ConfigDir, c.DataDir} {
		if !plainPath.MatchString(dir) {
			return cli.Usagef("%q: --config-dir and --data-dir take letters, digits and -_./@+", dir)
		}
	}
	return nil
}

func (h host) addr(offset portOffset) string {
	return net.JoinHostPort(h.Name, strconv.Itoa(h.Port+int(offset)))
}

func addresses(hosts []host, offset portOffset) (addrs []string) {
	for _, h := range hosts {
		addrs = append(addrs, h.addr(offset))
	}
	return addrs
}
