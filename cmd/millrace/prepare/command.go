// Package prepare has the commands cluster prepare and cluster issue, which write the files of a secure cluster.
package prepare

import (
	"context"
	"flag"
	"fmt"
	"io"
	"maps"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
)

const (
	day             = 24 * time.Hour
	defaultValidity = 730 * day
	minNodes        = 3
)

const jsonHelp = "# JSON output\n" + `With -o json: {"directory","files","expires"}.`

// Prepare is the command cluster prepare.
var Prepare = cli.Command{
	Name:    "cluster prepare",
	Args:    "DIR [HOST...]",
	MinArgs: 1,
	MaxArgs: -1,
	Offline: true,
	Summary: "Write the configuration, certificates and secrets of a new cluster",
	Help: "# Steps\n" +
		"Name at least three nodes, by the DNS names or IP addresses at which clients and other nodes reach them. DIR must " +
		"be new or empty. Copy the files of DIR/nodes/HOST to --config-dir on each host, and start millrace server with " +
		"that millrace.conf. The nodes found a cluster with TLS, authentication and the user admin.\n" +
		"DIR/client connects the command line and the backup. DIR/authority has the keys that sign certificates: keep it " +
		"off the nodes. docs/operations/production.md has all steps.\n" +
		"# Ports\n" +
		"HOST:PORT replaces the client port 7654. The others move with it: metrics use PORT+1, nodes PORT+2 and the HTTP API " +
		"PORT+26. A gateway's port is that for Kafka clients.\n" + jsonHelp,
	Prepare: "rm -rf prod chart",
	Examples: `millrace cluster prepare prod mq1 mq2 mq3 # three machines
millrace cluster prepare chart --kubernetes default/millrace # Secrets and values for the Helm chart`,
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		plan := cluster{Version: planVersion}
		shared := sharedFlags(fs)
		fs.StringVar(&plan.ConfigDir, "config-dir", "/etc/millrace", "the `PATH` at which each host will have its files")
		fs.StringVar(&plan.DataDir, "data-dir", "/var/lib/millrace", "the `PATH` at which each node will store its data")
		fs.BoolVar(&plan.OpenMetrics, "open-metrics", false, "let other machines read health and metrics, which have no authentication")
		release := fs.String("kubernetes", "", "in place of hosts, prepare the Helm release `NAMESPACE/NAME`")
		domain := fs.String("cluster-domain", "cluster.local", "with --kubernetes, the DNS `DOMAIN` of Kubernetes")
		return func(_ context.Context, c *cli.Call) (err error) {
			hosts := c.Args[1:]
			if *release != "" {
				if plan.Release, err = parseRelease(*release, *domain); err != nil {
					return err
				}
				for _, name := range []string{"config-dir", "data-dir", "open-metrics"} {
					if cli.Given(fs, name) {
						return cli.Usagef("--%s does not apply with --kubernetes", name)
					}
				}
			} else if cli.Given(fs, "cluster-domain") {
				return cli.Usagef("--cluster-domain requires --kubernetes")
			}
			if err := plan.add(hosts, shared.gateways, shared.names); err != nil {
				return err
			}
			if err := plan.setZones(0, shared.zones); err != nil {
				return err
			}
			if plan.Release == nil && len(plan.Nodes) < minNodes {
				return cli.Usagef("name at least %d hosts after the directory, or use --kubernetes", minNodes)
			}
			if err := plan.checkPaths(); err != nil {
				return err
			}
			w, err := newWriter(c, plan, shared.validity)
			if err != nil {
				return err
			}
			if err := w.found(); err != nil {
				return err
			}
			return finish(c, w)
		}
	},
}

// Issue is the command cluster issue.
var Issue = cli.Command{
	Name:    "cluster issue",
	Args:    "DIR",
	MinArgs: 1,
	MaxArgs: 1,
	Offline: true,
	Summary: "Add a node or a gateway to a prepared cluster, or renew its certificates",
	Help: "# Adding\n" +
		"DIR is the directory that cluster prepare wrote. --node and --gateway write a new directory in it, which you " +
		"install like the others. A new node joins when it starts. Its address is added to the .env files in DIR.\n" +
		"# Renewing\n" +
		"--renew replaces every tls.crt and peer.crt that DIR's authorities issued, and keeps their keys. Copy them to the " +
		"hosts, which use them without a restart. For Kubernetes, apply DIR/certificates.yaml again. " +
		"Without --expires, new certificates last as long as the existing ones did.\n" + jsonHelp,
	Prepare: "rm -rf prod; millrace cluster prepare prod mq1 mq2 mq3 -q",
	Examples: `millrace cluster issue prod --node mq4 # writes prod/nodes/mq4
millrace cluster issue prod --renew # new certificates for all hosts`,
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		var nodes cli.List
		shared := sharedFlags(fs)
		fs.Var(&nodes, "node", "write the files of a new node at `HOST`; repeatable")
		renew := fs.Bool("renew", false, "replace the certificates of all nodes and gateways")
		return func(_ context.Context, c *cli.Call) error {
			if len(shared.names) > 0 && !*renew {
				return cli.Usagef("--name changes every certificate, so it requires --renew")
			}
			if len(nodes)+len(shared.gateways) == 0 && !*renew {
				return cli.Usagef("give --node, --gateway or --renew")
			}
			before, err := readPlan(c.Args[0])
			if err != nil {
				return err
			}
			plan := before
			if err := plan.add(nodes, shared.gateways, shared.names); err != nil {
				return err
			}
			if err := plan.setZones(len(before.Nodes), shared.zones); err != nil {
				return err
			}
			w, err := newWriter(c, plan, shared.validity)
			if err != nil {
				return err
			}
			if err := w.extend(before, *renew, !cli.Given(fs, "expires")); err != nil {
				return err
			}
			return finish(c, w)
		}
	},
}

// options are the flags of both commands.
type options struct {
	gateways, names, zones cli.List
	validity               time.Duration
}

func sharedFlags(fs *flag.FlagSet) *options {
	o := &options{}
	fs.Var(&o.gateways, "gateway", "write the files of a gateway at `HOST`, with its own key; repeatable")
	fs.Var(&o.names, "name", "make the certificates for clients also valid for `NAME`, such as a load balancer's; repeatable")
	fs.Var(&o.zones, "zone", "put a new node into a zone, as `HOST=ZONE`; repeatable")
	cli.DurationVar(fs, &o.validity, "expires", defaultValidity, "the certificates expire after `DURATION`")
	return o
}

// finish saves the files that w has collected, and prints its warnings, the files by directory, and when the new
// certificates expire.
func finish(c *cli.Call, w *writer) error {
	if err := w.files.save(); err != nil {
		return err
	}
	for _, warning := range w.warnings {
		fmt.Fprintln(c.Stderr, "millrace: warning:", warning)
	}
	report := struct {
		Directory string    `json:"directory"`
		Files     []string  `json:"files"`
		Expires   time.Time `json:"expires,omitzero"`
	}{Directory: w.files.root, Files: w.files.names()}
	if w.signed {
		report.Expires = w.expires
	}
	return c.Object(report, func(out io.Writer) {
		byDirectory := map[string][]string{}
		for _, name := range report.Files {
			dir := filepath.Join(c.Args[0], path.Dir(name))
			byDirectory[dir] = append(byDirectory[dir], path.Base(name))
		}
		for _, dir := range slices.Sorted(maps.Keys(byDirectory)) {
			fmt.Fprintf(out, "%s: %s\n", cli.Printable(dir), strings.Join(byDirectory[dir], " "))
		}
		if !w.signed {
			fmt.Fprintln(out, "\nNo certificate was renewed.")
			return
		}
		page := "docs/operations/production.md"
		if w.plan.Release != nil {
			page = "docs/operations/deployment.md"
		}
		fmt.Fprintf(out, "\nThe new certificates expire on %s. To install these files, follow %s.\n", w.expires.Format(time.DateOnly), page)
	})
}
