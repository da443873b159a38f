package main

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"flag"
	"fmt"
	"net"
	"strings"

	"github.com/millrace-mq/millrace/api/httplimit"
	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/gateway/internal/kafka"
	"github.com/millrace-mq/millrace/gateway/internal/sqs"
	"github.com/millrace-mq/millrace/internal/netutil"
	"github.com/millrace-mq/millrace/internal/tlsio"
)

// protocol is a kind of listener. Its name is that of the flag with its address, of its key in the port file, and of
// its label in the metrics.
type protocol struct {
	name    string
	clients string // for people
	devAddr string // the default address of dev

	// flags declares the protocol's other flags, and returns what makes its server.
	flags func(*flag.FlagSet) newServer

	// encrypt adds TLS to its listener.
	encrypt func(net.Listener, *tls.Config, tlsio.Budget) net.Listener
}

// newServer makes the server for the address of a protocol's flag. It may use the gateway's broker, log and insecure,
// and calls addBudget.
type newServer func(g *gateway, addr string) (server, error)

// server serves one protocol, as http.Server does. The gateway adds TLS to its listener.
type server interface {
	Serve(net.Listener) error
	Shutdown(context.Context) error
}

var protocols = []protocol{
	{"kafka", "Kafka", "127.0.0.1:9092", kafkaFlags, kafka.NewTLSListener},
	{"sqs", "SQS", "127.0.0.1:9324", sqsFlags, encryptSQS},
}

func encryptSQS(l net.Listener, config *tls.Config, buffers tlsio.Budget) net.Listener {
	const maxWaiting = 1000 // handshakes, as at the broker
	return httplimit.NewTLSListener(l, config, maxWaiting, buffers)
}

// connectionLimit returns the connection limit of a listener whose flag has the value asked. Inside a node, it is
// capped by the node's own limit, which leaves file descriptors for storage.
func (g *gateway) connectionLimit(asked int64) int {
	if g.maxConnections == 0 {
		return int(asked)
	}
	return min(int(asked), g.maxConnections)
}

// kafkaFlags declares the flags of the Kafka listener. It returns the function that builds the Kafka server from them,
// which is called once they are parsed and the gateway knows its broker and its memory.
func kafkaFlags(fs *flag.FlagSet) newServer {
	var c kafka.Config
	var connections int64
	fs.StringVar(&c.Advertise, "kafka-advertise", "", "`HOST:PORT` at which Kafka clients reach this gateway; by default, the IP address that each connected to")
	list := fs.String("kafka-gateways", "", "comma-separated `LIST` of the advertised addresses of all gateways, including this one; "+
		"ADVERTISED=HOST:PORT if the gateways reach one at another address than clients do")
	fs.BoolVar(&c.FetchByID, "kafka-fetch-by-id", false, "offer Fetch by topic ID also to Kafka clients that are not known to need it")
	cli.SizeVar(fs, &c.Memory, "kafka-memory", kafka.DefaultMemory, "`SIZE` of all Kafka requests and responses together; by default at most a quarter of the memory limit")
	tokenFile := fs.String("kafka-certificate-token", "", "log in Kafka clients by their certificates, with the token in `FILE`; its user needs write on certificate:NAME")
	cli.CountVar(fs, &connections, "kafka-connections", kafka.DefaultMaxConnections, "maximum `NUMBER` of Kafka connections")
	return func(g *gateway, _ string) (_ server, err error) {
		if c.CertificateToken, err = g.certificateToken(*tokenFile); err != nil {
			return nil, err
		}
		if *list != "" {
			if c.Gateways, c.DialGateway, err = parseGateways(*list); err != nil {
				return nil, err
			}
		}
		c.Broker, c.Log, c.MaxConnections = g.broker, g.log, g.connectionLimit(connections)
		c.Node, c.Discover = g.nodeID, g.discover
		c.Memory = g.addBudget(cmp.Or(c.Memory, kafka.DefaultMemory), cli.Given(fs, "kafka-memory"))
		return kafka.New(c)
	}
}

// dialGateway connects to another gateway, given its advertised address.
type dialGateway func(ctx context.Context, advertised string) (net.Conn, error)

// parseGateways parses --kafka-gateways. An entry ADVERTISED=HOST:PORT has a second address for the probes of the other
// gateways, because a container cannot reach a port that its host publishes on loopback.
func parseGateways(list string) (advertised []string, dial dialGateway, err error) {
	internal := map[string]string{}
	for _, entry := range netutil.SplitAddrs(list) {
		addr, other, found := strings.Cut(entry, "=")
		if _, _, err := net.SplitHostPort(other); found && err != nil {
			return nil, nil, fmt.Errorf("%q in --kafka-gateways is not ADVERTISED=HOST:PORT", entry)
		}
		advertised = append(advertised, addr)
		internal[addr] = cmp.Or(other, addr)
	}
	return advertised, func(ctx context.Context, addr string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", internal[addr])
	}, nil
}

// sqsFlags declares the flags of the SQS listener, and returns the function that builds the SQS server once they are
// parsed.
func sqsFlags(fs *flag.FlagSet) newServer {
	var c sqs.Config
	var connections int64
	keys := fs.String("sqs-keys", "", "`FILE` with an access key ID, its secret, and a millrace token or USER:PASSWORD on each line; without it, any signature is accepted")
	hosts := fs.String("sqs-hosts", "", "comma-separated `LIST` of the names at which SQS clients reach this gateway, besides IP addresses and localhost")
	fs.BoolVar(&c.EncryptedDisks, "sqs-encrypted-disks", false, "declare that the broker's disks are encrypted, so that queues may have SqsManagedSseEnabled; millrace encrypts nothing at rest")
	cli.SizeVar(fs, &c.Memory, "sqs-memory", sqs.DefaultMemory, "`SIZE` of the bodies of all SQS requests and responses together; by default at most a quarter of the memory limit")
	cli.CountVar(fs, &connections, "sqs-connections", sqs.DefaultMaxConnections, "maximum `NUMBER` of SQS connections")
	return func(g *gateway, addr string) (_ server, err error) {
		if c.Keys, err = loadSQSKeys(*keys, addr, g.insecure); err != nil {
			return nil, err
		}
		if *hosts != "" {
			c.Hosts = netutil.SplitAddrs(*hosts)
		}
		c.Broker, c.Log, c.MaxConnections = g.broker, g.log, g.connectionLimit(connections)
		c.Memory = g.addBudget(cmp.Or(c.Memory, sqs.DefaultMemory), cli.Given(fs, "sqs-memory"))
		return sqs.New(c), nil
	}
}

// loadSQSKeys returns the access keys for an SQS listener at addr. Without a file the server accepts any signature, so an
// address beyond loopback then needs --insecure.
func loadSQSKeys(file, addr string, insecure bool) (*sqs.Keys, error) {
	if file != "" {
		return sqs.LoadKeys(file)
	}
	if !insecure && !config.Loopback(addr) {
		return nil, errors.New("an address beyond loopback needs --sqs-keys")
	}
	return nil, nil
}
