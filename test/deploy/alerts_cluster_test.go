//go:build alerts

package deploy

import (
	"fmt"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

const twelvePartitions = "$M topics create t -p 12; $M produce t a"

// cut drops what a node sends to some others.
func (v *service) cut(others ...*service) {
	for _, other := range others {
		run(v.site.t, "ip", "-n", v.netns, "route", "add", "blackhole", other.addr)
	}
}

// crashRepeatedly keeps the balancer waiting, which moves nothing while nodes come and go.
func (v *service) crashRepeatedly() {
	for range 15 {
		v.Kill()
		time.Sleep(time.Second)
		v.launch()
		time.Sleep(5 * time.Second)
	}
}

// leadAll moves the leaders of twelvePartitions to the first node.
const leadAll = "for p in $(seq 0 11); do $M cluster transfer t/$p --to $NODE:7654; done"

// muchData takes more than a minute to copy at 1 MiB a second.
const muchData = "head -c 1000000 /dev/urandom > large; $M produce t --file large --count 130 --timeout 1m"

var clusterFaults = []fault{
	{"vanished node", "ClusterNodeUnreachable ClusterNodeNotScraped ClusterUnderReplicated ClusterReplicaLag ClusterLossyFailover",
		nodes(3, "--cluster.balance off", "$M topics create t replica_ack=leader; $M cluster transfer t/0 --to $NODE:7654; $M produce t a"), func(s *site) {
			s.nodes[0].vanish()
			s.sh("$M bench produce --topic t -n 11000 --batch 1 --timeout 1m")
		}},
	{"cut link", "ClusterLinkCut", nodes(3, "", ""), func(s *site) { s.nodes[0].cut(s.nodes[1]) }},
	{"node cut off", "ClusterNodeNotServing ClusterNoMetadataLeader ClusterNoQuorum ClusterClockUnconfirmed", nodes(3, "", twelvePartitions), func(s *site) {
		n := s.nodes[0]
		n.cut(s.nodes[1:]...)
		n.Kill()
		n.launch()
	}},
	{"flapping network", "ClusterPeerFlapping ClusterLeadersUnstable", nodes(3, "", twelvePartitions), func(s *site) {
		s.repeat(2*time.Second, fmt.Sprintf("ip link set %[1]s down; sleep 2; ip link set %[1]s up", s.nodes[2].netns))
		s.repeat(time.Second, "for to in "+s.nodes[1].addr+" $NODE; do $M cluster transfer t/0 --to $to:7654 -a $NODE; done")
	}},
	{"node with a full disk", "ClusterNodeUnfit", nodes(3, "", twelvePartitions), func(s *site) { s.nodes[0].fillDisk() }},
	{"one leader for all", "ClusterLeadersUnbalanced", nodes(3, "--cluster.balance off", twelvePartitions), func(s *site) { s.sh(leadAll) }},
	{"damaged replica", "ClusterReplicaRebuilt", nodes(3, "--cluster.scrub_interval 1s", segments("t")), func(s *site) { s.sh(damage("$DATA", "t")) }},
	{"damage in all replicas", "ClusterReplicaDamaged ClusterRebuildBlocked", nodes(3, "--cluster.scrub_interval 1s", segments("t")), func(s *site) {
		for _, n := range s.nodes {
			n.Stop(s.t)
			s.sh(damage(n.data, "t"))
		}
		for _, n := range s.nodes {
			n.launch()
		}
	}},
	{"slow rebuild", "ClusterRebuildSlow", nodes(3, "--cluster.copy_rate 1MiB", muchData), func(s *site) {
		s.nodes[0].Stop(s.t)
		s.sh("cd $DATA/topics; rm -r t.*/0")
		s.nodes[0].launch()
	}},
	{"slow move", "ClusterMoveStuck", nodes(3, "--cluster.copy_rate 1MiB --cluster.balance off --topic.replicas 1", muchData), func(s *site) {
		s.sh(`from=$($M cluster status t -o json | jq -r '.partitions[0].leader')
			to=$($M cluster status -o json | jq -r '.nodes[].client' | grep -vxF $from | head -1)
			$M cluster move t/0 --from $from --to $to --no-wait`)
		began := time.Now()
		s.prometheus.awaitAlerts(began, []string{"ClusterMoveStuck"})
		require.NotContains(s.t, s.prometheus.firedSince(began), "ClusterNoQuorum")
	}},
	{"new node in a restless cluster", "ClusterReplicasUneven", nodes(3, "--cluster.election_timeout 3s --topic.replicas 2", twelvePartitions), func(s *site) {
		added := s.newService("millrace", "7655", "/readyz")
		added.command = []string{system.Binary(s.t), "server", "--data-dir", added.data}
		added.addFlags("--storage.reserve_bytes 16MiB --listen.insecure on --http :7655 --cluster.secret_file cluster-secret --cluster.election_timeout 3s")
		added.addFlags(fmt.Sprintf("--listen %[1]s:7654 --peer %[1]s:7656 --join %[2]s:7656", added.addr, s.nodes[0].addr))
		added.start()
		s.nodes[2].crashRepeatedly()
	}},
	{"restart in a restless cluster", "ClusterLeadersUneven", nodes(3, "--cluster.election_timeout 3s", twelvePartitions), func(s *site) {
		s.nodes[2].restart()
		s.nodes[1].restart() // it leads nothing now
		s.nodes[2].crashRepeatedly()
	}},
	{"two replicas in a zone", "ClusterZoneDependent", nodes(4, "--cluster.balance off", twelvePartitions), func(s *site) {
		for i, zone := range []string{"a", "a", "b", "c"} {
			s.nodes[i].addFlags("--cluster.zone " + zone)
			s.nodes[i].restart()
		}
	}},
}
