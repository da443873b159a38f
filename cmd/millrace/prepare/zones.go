package prepare

import (
	"regexp"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
)

// zoneName needs no quotes in a configuration file, and has the length that cluster.zone allows.
var zoneName = regexp.MustCompile(`^\w[-\w./]{0,63}$`)

// setZones gives the nodes from index first on their zones, from values of --zone. If any node has a zone, each new
// one needs one, because replicas are kept apart only between nodes that have one.
func (c *cluster) setZones(first int, values []string) error {
	added := c.Nodes[first:]
	for _, value := range splitLists(values) {
		name, zone, _ := strings.Cut(value, "=")
		if !zoneName.MatchString(zone) || zone == "none" {
			return cli.Usagef("--zone takes HOST=ZONE, such as mq1=eu-west-1a, not %q", value)
		}
		named, err := appendHosts(nil, []string{name}, "", defaultNodePort)
		if err != nil {
			return err
		}
		i := slices.IndexFunc(added, func(h host) bool { return slices.Contains(addresses(named, clientPort), h.addr(clientPort)) })
		if i < 0 || added[i].Zone != "" {
			return cli.Usagef("--zone %s: name each new node once, with its port if it has one", value)
		}
		added[i].Zone = zone
	}
	hasZones := slices.ContainsFunc(c.Nodes, func(h host) bool { return h.Zone != "" })
	for _, h := range added {
		if hasZones && h.Zone == "" {
			return cli.Usagef("other nodes have a zone, so add --zone %s=ZONE", h.addr(clientPort))
		}
	}
	return nil
}
