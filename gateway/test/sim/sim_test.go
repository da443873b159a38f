package sim

import (
	"go/build"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/sim"
	"github.com/millrace-mq/millrace/test/sim/seeded"
	"github.com/millrace-mq/millrace/test/sim/workload"
)

var suite = sim.Suite{Workloads: Workloads(), Seeds: 12, Command: "make sim-gateway"}

// requiredPaths are what the default seeds must reach.
var requiredPaths = []string{
	"TLS to a gateway", "login through a gateway", "gateway in a node's process", "gateway in each node",
	"fault kill_gateway", "fault stop_gateway", "fault disconnect_broker", "fault isolate_process",

	"codec none", "codec gzip", "codec snappy", "codec lz4", "codec zstd", "offset lookup",
	"fetch by topic ID", "record that fits only as it was sent",
	"unchanged batch", "unchanged batch, codec snappy", "batch from a segment",
	"group protocol cooperative", "group protocol custom", "group protocol consumer", "member killed", "stale commit",
	"commit beyond the end",

	"share accept", "share release", "share reject", "share renew", "share lock lost", "share last delivery", "share library",
	"share consumer killed", "share consumer closes with records", "share group skips compacted records",

	"transaction with KIP-890", "transaction without KIP-890", "transaction committed", "transaction aborted", "transaction timed out",
	"transaction of a zombie", "transaction aborted by an operator", "transaction with offsets",
	"unchanged batch of a transaction", "share group reads a transaction",
	"late message of a transaction", "late end of a transaction",

	"sqs duplicate", "sqs visibility change", "sqs late receipt", "sqs dead letter",
}

func TestMain(m *testing.M) {
	os.Exit(suite.Main(m))
}

func TestSimulation(t *testing.T) {
	if !seeded.Active() {
		t.Log("the Kafka clients do not run in the ordinary runtime")
		suite.Seeds = 3
	}
	reached := suite.Run(t)
	if !seeded.Active() || suite.Selected() {
		return
	}
	for _, path := range requiredPaths {
		assert.NotZero(t, reached[path], "no seed has reached %q", path)
	}
}

// Too few of the default seeds have a FIFO queue with batches.
func TestBatchesOfAnSQSGroup(t *testing.T) {
	if !seeded.Active() {
		t.Skip("seeds do not replay with the ordinary runtime")
	}
	onlySQS, batches := Workloads()[:1], 0
	for seed := range uint64(6) {
		result := sim.Run(t, sim.Options{Seed: seed + 1, Workloads: onlySQS, With: []string{"sqs", "sqs.fifo"}, Without: []string{"sqs.one_of_a_group"}})
		require.Empty(t, result.Violations, "seed %d", seed+1)
		batches += result.Reached["sqs batch of a group"]
	}
	require.NotZero(t, batches)
}

// Too few of the default seeds purge their queue.
func TestPurgeOfAnSQSQueue(t *testing.T) {
	if !seeded.Active() {
		t.Skip("seeds do not replay with the ordinary runtime")
	}
	onlySQS := Workloads()[:1]
	result := sim.Run(t, sim.Options{Seed: 140, Workloads: onlySQS, With: []string{"sqs", "sqs.purge"}, Without: []string{"nodes"}})
	require.Empty(t, result.Violations)
	require.NotZero(t, result.Reached["sqs purge"])
}

// Too few of the default seeds change credentials.
func TestCredentialsOfKafkaClients(t *testing.T) {
	if !seeded.Active() {
		t.Skip("the Kafka clients do not run in the ordinary runtime")
	}
	missing := []string{"login with PLAIN", "login with SCRAM-SHA-256", "login with SCRAM-SHA-512", "stale clients",
		"changed keys of one mechanism", "revoked certificate", "credential login refused", "credential delivery done"}
	o := sim.Options{With: []string{kafkaCredentials, kafkaCredentials + ".tls"}, Without: []string{"upgrade_hold", "idle", "tls"}}
	o.Workloads = slices.DeleteFunc(Workloads(), func(k workload.Kind) bool { return k.Name != kafkaCredentials })
	const mostSeeds = 30
	for o.Seed = 1; o.Seed <= mostSeeds && len(missing) > 0; o.Seed++ {
		result := sim.Run(t, o)
		require.Empty(t, result.Violations, "seed %d", o.Seed)
		missing = slices.DeleteFunc(missing, func(path string) bool { return result.Reached[path] > 0 })
	}
	require.Empty(t, missing, "no seed has reached them")
}

func TestSeedReplays(t *testing.T) {
	if !seeded.Active() {
		t.Skip("seeds do not replay with the ordinary runtime")
	}
	o := sim.Options{Seed: 2, Workloads: Workloads(), With: []string{"kafka", "share", "sqs"}, Without: []string{"nodes"}}
	first, second := sim.Run(t, o), sim.Run(t, o)
	require.Equal(t, first.History, second.History)
	require.Equal(t, first.Digest, second.Digest)
}

func TestModelSharesNoCodeWithTheProduct(t *testing.T) {
	model, err := build.ImportDir("model", 0)
	require.NoError(t, err)
	for _, path := range model.Imports {
		isStandard := !strings.Contains(path, ".")
		assert.True(t, isStandard || path == "github.com/millrace-mq/millrace/test/sim/model", "the model imports %s", path)
	}
}
