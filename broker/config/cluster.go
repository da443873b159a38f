package config

import (
	"fmt"
	"strings"
	"time"
)

// Cluster holds the keys cluster.*.
type Cluster struct {
	Join            string // peer addresses separated by commas, or "off"
	AdvertiseClient string // address, or "auto"
	AdvertisePeer   string // address, or "auto"
	SecretFile      string // file, or "off"
	TLSCA           string // file, or "off"
	Zone            string // name, or "none"
	ElectionTimeout time.Duration
	CopyRate        int64         // bytes per second; 0 = no limit
	ScrubInterval   time.Duration // 0 = never

	SecondSecretFile string // file, or "off"

	Balance string // "on", "leaders" or "off"

	Bootstrap         string // "on" or "off"
	AdminPasswordFile string // file, or "off"

	TLSCert  string // file, or "off"
	TLSKey   string // file, or "off"
	TLSNames string // names separated by commas, or "off"
	TLSMode  string // "required" or "optional"
}

// maxZone is the longest name of a zone, in bytes.
const maxZone = 64

// clusterKeys are the rows of the settings table for members of a cluster.
var clusterKeys = []Key{
	{Name: "listen.peer", Flag: "peer", Kind: KindAddress, Default: "off", Choices: []string{"off"},
		Doc:   "Address for the other nodes of a cluster. Members require it, and a standalone broker has none. Beyond loopback, or with auth = on, it requires cluster.secret_file or cluster.tls_ca.",
		field: func(c *Config) any { return &c.Listen.Peer }},
	{Name: "cluster.join", Flag: "join", Kind: KindString, Default: "off",
		Doc:   "Peer addresses of the cluster's nodes, separated by commas. A node with an empty data directory joins through them. A member also uses them to find nodes whose addresses have changed.",
		field: func(c *Config) any { return &c.Cluster.Join }},
	{Name: "cluster.bootstrap", Kind: KindChoice, Default: "off", Choices: []string{"off", "on"},
		Doc:   "Found a cluster without cluster init. cluster.join must list all nodes, in the same order on each. The first founds the cluster once every other has reported an empty data directory. Members ignore this key, so it can stay on.",
		field: func(c *Config) any { return &c.Cluster.Bootstrap }},
	{Name: "cluster.admin_password_file", Kind: KindString, Default: "off",
		Doc:   "File whose first line becomes the password of the user admin when cluster.bootstrap or dev --nodes founds a cluster, and at each start with storage.in_memory. It is not used at any other time.",
		field: func(c *Config) any { return &c.Cluster.AdminPasswordFile }},
	{Name: "cluster.advertise_client", Kind: KindAddress, Default: "auto", Choices: []string{"auto"},
		Doc:   "Address at which clients reach this node, as cluster status shows it. auto is listen.client, with the host name in place of a wildcard address.",
		field: func(c *Config) any { return &c.Cluster.AdvertiseClient }},
	{Name: "cluster.advertise_peer", Kind: KindAddress, Default: "auto", Choices: []string{"auto"},
		Doc:   "Address at which the other nodes reach this one. auto is listen.peer, with the host name in place of a wildcard address.",
		field: func(c *Config) any { return &c.Cluster.AdvertisePeer }},
	{Name: "cluster.secret_file", Kind: KindString, Default: "off", Reloadable: true,
		Doc:   "File with a secret of at least 16 bytes that all nodes share. Nodes prove that they know it without sending it. It does not encrypt their traffic. The file is reloaded when it changes. Only a restart changes the key from or to off.",
		field: func(c *Config) any { return &c.Cluster.SecretFile }},
	{Name: "cluster.second_secret_file", Kind: KindString, Default: "off", Reloadable: true,
		Doc:   "File with a second secret that is accepted from other nodes, so that the secret can be changed one node at a time. An empty file means none. The file is reloaded when it changes.",
		field: func(c *Config) any { return &c.Cluster.SecondSecretFile }},
	{Name: "cluster.tls_ca", Kind: KindString, Default: "off",
		Doc:   "PEM file of the authorities that issue the nodes' certificates. Nodes then use mutual TLS. It requires cluster.tls_names. The file is reloaded when it changes. With tls.cert and a listen.peer beyond loopback, the key must be given, even if it is off.",
		field: func(c *Config) any { return &c.Cluster.TLSCA }},
	{Name: "cluster.tls_cert", Kind: KindString, Default: "off",
		Doc:   "PEM file with the certificate that this node presents to other nodes, followed by any intermediates. It requires cluster.tls_ca. The file is reloaded when it changes. off = use tls.cert.",
		field: func(c *Config) any { return &c.Cluster.TLSCert }},
	{Name: "cluster.tls_key", Kind: KindString, Default: "off",
		Doc:   "PEM file of the private key of cluster.tls_cert.",
		field: func(c *Config) any { return &c.Cluster.TLSKey }},
	{Name: "cluster.tls_names", Kind: KindString, Default: "off", Reloadable: true,
		Doc:   "Comma-separated DNS names, IP addresses or URIs. A certificate is accepted as a node's only if it has one of them as a subject alternative name. The first label of a DNS name may be a wildcard. cluster.tls_ca requires it.",
		field: func(c *Config) any { return &c.Cluster.TLSNames }},
	{Name: "cluster.tls_mode", Kind: KindChoice, Default: "required", Choices: []string{"required", "optional"},
		Doc:   "Whether a node with cluster.tls_ca refuses nodes without TLS. With optional it uses plaintext with them, so that rolling restarts can turn TLS on or off. That requires cluster.secret_file.",
		field: func(c *Config) any { return &c.Cluster.TLSMode }},
	{Name: "cluster.zone", Kind: KindString, Default: "none",
		Doc:   "Failure domain of this node, such as a rack or an availability zone. The replicas of a partition are placed in different zones where possible.",
		field: func(c *Config) any { return &c.Cluster.Zone }},
	{Name: "cluster.election_timeout", Kind: KindDuration, Default: "1s", Min: int64(100 * time.Millisecond), Max: int64(time.Minute),
		Doc:   "Raft's election timeout. A node that is silent for 40 % of it counts as down. Use the same value on all nodes.",
		field: func(c *Config) any { return &c.Cluster.ElectionTimeout }},
	{Name: "cluster.copy_rate", Kind: KindSize, Default: "64MiB", Min: mib, Max: tib, Zero: "no limit", Unit: "bytes",
		Doc:   "Bytes per second at which this node copies from all other nodes together while its replicas catch up. Unless the key is set, this is only the lowest rate, and the node copies faster while disks and network have room. Live messages, and replicas that a commit depends on, are not limited.",
		field: func(c *Config) any { return &c.Cluster.CopyRate }},
	{Name: "cluster.scrub_interval", Kind: KindDuration, Default: "1d", Min: int64(time.Second), Max: int64(year), Zero: "never",
		Doc:   "How often a member reads all its replicas, at 16 MiB per second, to find damage and have it rebuilt. It begins 5 s after the start, with the rest of the pass that a stop interrupted.",
		field: func(c *Config) any { return &c.Cluster.ScrubInterval }},
	{Name: "cluster.balance", Kind: KindChoice, Default: "on", Choices: []string{"on", "leaders", "off"}, Reloadable: true,
		Doc:   "Whether the cluster spreads leaders and replicas evenly by itself. With leaders, no replica is moved. The most restrictive value among the running nodes applies.",
		field: func(c *Config) any { return &c.Cluster.Balance }},
	{Name: "topic.replicas", Kind: KindInt, Default: "3", Min: 1, Max: 7, Unit: "replicas", Reloadable: true,
		Doc:   "Copies of each partition of a new topic that does not set replicas. A standalone broker ignores it.",
		field: func(c *Config) any { return &c.Topic.Replicas }},
}

// Seeds returns the addresses of cluster.join.
func (c *Cluster) Seeds() (addrs []string) {
	if c.Join == "off" {
		return nil
	}
	for addr := range strings.SplitSeq(c.Join, ",") {
		addrs = append(addrs, strings.TrimSpace(addr))
	}
	return addrs
}

// checkCluster adds a problem for each cluster setting that is malformed, contradicts another, or is unsafe. In
// particular, the peer listener needs a secret or TLS wherever a stranger could otherwise pose as a node.
func (c *Config) checkCluster(problems *Problems) {
	k := &c.Cluster
	add := func(key, message string) { problems.add(c.origins[key], key, c.Text(key), message) }
	switch peer := c.Listen.Peer; {
	case peer == "off":
	case !Loopback(peer) && k.SecretFile == "off" && k.TLSCA == "off":
		add("listen.peer", "other machines can reach this address, and any of them could act as a node: set cluster.secret_file or cluster.tls_ca")
	case c.Security.AuthOn() && k.SecretFile == "off" && k.TLSCA == "off":
		add("listen.peer", "with auth = on, any local process could act as a node and so as any user: set cluster.secret_file or cluster.tls_ca")
	case (peer == c.Listen.Client || peer == c.Listen.HTTP) && !strings.HasSuffix(peer, ":0"):
		// Port 0 is exempt, because each listener then gets a free port.
		add("listen.peer", "the same address as listen.client or listen.http")
	}
	for _, seed := range k.Seeds() {
		if err := checkAddress(seed); err != nil || strings.HasSuffix(seed, ":0") {
			add("cluster.join", fmt.Sprintf("%q is not a host:port", seed))
		}
	}
	for key, addr := range map[string]string{"cluster.advertise_client": k.AdvertiseClient, "cluster.advertise_peer": k.AdvertisePeer} {
		if strings.HasPrefix(addr, ":") || strings.HasSuffix(addr, ":0") {
			add(key, "others dial this address, so it needs a host and a port")
		}
	}
	if k.Bootstrap == "on" && len(k.Seeds()) < 2 {
		add("cluster.bootstrap", "cluster.join must list all nodes, at least two; for a single node use millrace cluster init")
	}
	c.checkPeerTLS(add)
	if k.SecondSecretFile != "off" && k.SecretFile == "off" {
		add("cluster.second_secret_file", "cluster.secret_file is off: name the secret that this node presents there")
	}
	if len(k.Zone) > maxZone {
		add("cluster.zone", fmt.Sprintf("longer than %d bytes", maxZone))
	}
}

// checkPeerTLS calls add for each mistake in the keys cluster.tls_*, which set up TLS between nodes. Besides incomplete
// settings, it refuses those that would have no effect, those that would let a stranger pass as a node, and TLS for
// clients alone unless the operator has chosen that.
func (c *Config) checkPeerTLS(add func(key, message string)) {
	k := &c.Cluster
	if (k.TLSCert == "off") != (k.TLSKey == "off") {
		add("cluster.tls_key", "cluster.tls_cert and cluster.tls_key must be set together")
	}
	for name := range strings.SplitSeq(k.TLSNames, ",") {
		name = strings.TrimSpace(name)
		if rest := strings.TrimPrefix(name, "*."); rest == "" || strings.ContainsAny(rest, "* \t") {
			add("cluster.tls_names", fmt.Sprintf("%q is not a DNS name, an IP address, a URI or a pattern such as *.mq.example.com", name))
		}
	}
	if k.TLSCA == "off" {
		for _, key := range []string{"cluster.tls_cert", "cluster.tls_names", "cluster.tls_mode"} {
			if c.Text(key) != lookup(key).Default {
				add(key, "cluster.tls_ca is off, so nodes do not use TLS")
			}
		}
		exposed := c.Listen.Peer != "off" && !Loopback(c.Listen.Peer)
		chosen := c.origins["cluster.tls_ca"] != Origin{}
		if exposed && c.Security.TLSOn() && !chosen {
			add("listen.peer", "tls.cert covers only clients, so messages would travel between nodes in clear text: "+
				"set cluster.tls_ca, or write cluster.tls_ca = off if the network encrypts them")
		}
		return
	}
	if k.TLSCert == "off" && !c.Security.TLSOn() {
		add("cluster.tls_ca", "tls.cert is off: the node has no certificate to present; set cluster.tls_cert")
	}
	if k.TLSNames == "off" {
		add("cluster.tls_ca", "set cluster.tls_names to the names in the nodes' certificates, so that no other certificate of their authority counts as a node's")
	}
	if k.TLSMode == "optional" && k.SecretFile == "off" {
		add("cluster.tls_mode", "anyone could act as a node by connecting in plaintext: set cluster.secret_file")
	}
}
