//go:build clients

package oracle

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/gateway/test/acltest"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// lacksBoth matches the consumers that may describe neither their group nor their topic. Either refusal can come first.
var lacksBoth = regexp.MustCompile(`((?:cluster-monitor|config-manager) (?:classic|consumer|share): )Group`)

func TestJavaClientsUnderTheUsualACLs(t *testing.T) {
	t.Parallel()
	j := findJDK(t, "kafka").compile(t, "testdata/Rights.java")
	withLogin := system.FreeAddrs(t, loopback, 1)[0]
	kafka, c := startKafkaWithSCRAM(t, j, withLogin), startCluster(t)
	onKafka := startRights(t, j, kafka, "bootstrap.servers="+kafka.addr, "bootstrap.servers="+withLogin+"\nsecurity.protocol=SASL_PLAINTEXT")
	onMillrace := startRights(t, j, c.login(t, "admin", adminPassword), c.properties(""), c.properties(""))
	results := func(p *system.Process) []string {
		for _, set := range acltest.Usual {
			system.Await(t, "the calls of "+set.Name, func() bool {
				return p.Exited() || strings.Contains(p.Stdout.String(), "\n"+set.Name+" transaction:")
			})
		}
		require.Zero(t, p.Wait(t))
		// Kafka refuses a producer ID to a user who may write nowhere. Here, every user has IdempotentWrite.
		text := strings.ReplaceAll(p.Stdout.String(), "produce: ClusterAuthorization", "produce: TopicAuthorization")
		text = lacksBoth.ReplaceAllString(text, "${1}Topic")
		return strings.Split(strings.TrimSpace(text), "\n")
	}
	want := results(onKafka)
	require.Subset(t, want, []string{"consumer share: value [Optional.empty]", "consumer-without-read classic: TopicAuthorizationException",
		"cluster-monitor groups: [pay-offsets]", "stream-processor transaction with offsets: committed"})
	require.Equal(t, want, results(onMillrace))
	t.Logf("%d equal results", len(want))
}

// startRights runs Rights.java with a user for each usual set of ACLs.
func startRights(t *testing.T, j jdk, server endpoint, adminSettings, userSettings string) *system.Process {
	const password = "the-password"
	admin := server.client(t)
	files := []string{writeFile(t, adminSettings)}
	for _, set := range acltest.Usual {
		setSCRAM(t, admin, set.Name, password)
		createACLs(t, admin, set.ACLs(set.Name))
		files = append(files, writeFile(t, userSettings, scramLogin("", set.Name, password), "client.id="+set.Name))
	}
	createTopic(t, server, "pay", 3) // last, so that a server that has it also has the ACLs
	send(t, admin, &kgo.Record{Topic: "pay", Value: []byte("value")})
	return j.start(t, "Rights", files...)
}

func setSCRAM(t *testing.T, admin *kgo.Client, user, password string) {
	altered, err := kadm.NewClient(admin).AlterUserSCRAMs(patient(t), nil,
		[]kadm.UpsertSCRAM{{User: user, Mechanism: kadm.ScramSha512, Iterations: 4096, Password: password}})
	require.NoError(t, err)
	require.NoError(t, altered.Error())
}

// scramLogin returns the settings of a Java client for a user of setSCRAM.
func scramLogin(prefix, user, password string) string {
	return prefix + "sasl.mechanism=SCRAM-SHA-512\n" + prefix +
		fmt.Sprintf("sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required username=%q password=%q;", user, password)
}

func createACLs(t *testing.T, admin *kgo.Client, acls []kmsg.CreateACLsRequestCreation) {
	created, err := (&kmsg.CreateACLsRequest{Creations: acls}).RequestWith(patient(t), admin)
	require.NoError(t, err)
	for i, result := range created.Results {
		require.Zero(t, result.ErrorCode, "%+v", acls[i])
	}
}
