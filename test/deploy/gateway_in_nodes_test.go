package deploy

import (
	"fmt"
	"maps"
	"net"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/faultnet"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// secureKcat returns kcat's arguments for TLS and a SCRAM login as admin.
func secureKcat(authority, password string, args ...string) []string {
	return append(args, "-X", "security.protocol=sasl_ssl", "-X", "ssl.ca.location="+authority,
		"-X", "sasl.mechanism=SCRAM-SHA-256", "-X", "sasl.username=admin", "-X", "sasl.password="+strings.TrimSpace(password))
}

// kcat runs it in the client's network, with the names of the containers.
func (c *cluster) kcat(args ...string) (output string, err error) {
	const script = `mount --bind "$0" /etc/hosts && exec kcat "$@"`
	out, err := exec.Command("nsenter", slices.Concat([]string{"--net=/run/netns/" + c.client.netns, "unshare", "--mount", "sh", "-c", script, c.hosts}, args)...).Output()
	return string(out), err
}

// brokersIn returns the IDs of the brokers in the output of kcat -L, by address.
func brokersIn(listing string) map[string]string {
	ids := map[string]string{}
	for _, match := range regexp.MustCompile(`broker (\d+) at (\S+)`).FindAllStringSubmatch(listing, -1) {
		ids[match[2]] = match[1]
	}
	return ids
}

func TestChartRunsAGatewayInEachNode(t *testing.T) {
	t.Parallel()
	dir, mounted := prepareRelease(t)
	values := read(t, dir+"/values.yaml") + "gateway: {inNodes: true}\ndrain: {graceSeconds: 0}\n"
	c := render(t, values).cluster(t, mounted)
	c.client.mounts = []mount{{source: dir + "/client", target: "/secrets"}}
	c.client.env = append(c.client.env, "MILLRACE_TLS_CA=/secrets/ca.crt")
	c.found()
	c.awaitGateways(c.nodes...)
	kcat := func(through *container, args ...string) (string, error) {
		return c.kcat(secureKcat(dir+"/client/ca.crt", read(t, dir+"/client/admin-password"), append(args, "-b", through.name+":9092")...)...)
	}
	// awaitBrokers returns the brokers, once every node lists all nodes with the same IDs.
	awaitBrokers := func() (agreed map[string]string) {
		for _, n := range c.nodes {
			var listed map[string]string
			system.Await(t, n.name+" to list every gateway", func() bool {
				listing, err := kcat(n, "-L")
				listed = brokersIn(listing)
				return err == nil && len(listed) == len(c.nodes)
			})
			require.Contains(t, listed, n.name+":9092")
			if agreed == nil {
				agreed = listed
			}
			require.Equal(t, agreed, listed)
		}
		return agreed
	}
	three := awaitBrokers()

	added := render(t, values+"replicas: 4\n").pods(t, mounted)[3]
	require.Equal(t, c.nodes[0].command, added.command, "scaling restarts no pod")
	c.nodes = append(c.nodes, added)
	c.start(added)
	c.awaitReady(added)
	require.Subset(t, awaitBrokers(), three)
	consumed, err := kcat(added, "-C", "-e", "-t", "orders")
	require.NoError(t, err)
	require.ElementsMatch(t, c.sent, strings.Fields(consumed))

	c.stop(added)
	c.nodes = c.nodes[:3]
	require.Equal(t, three, awaitBrokers())
}

func TestChartServesSQSInTheNodes(t *testing.T) {
	t.Parallel()
	r := render(t, "{gateway: {inNodes: true, sqs: {enabled: true, secretName: keys}}, drain: {graceSeconds: 0}}")
	c := r.cluster(t, map[string]map[string]string{"millrace": secrets, "keys": sqsKeys})
	c.found()
	c.awaitGateways(c.nodes...)
	c.requireSQS(c.nodes[1], "millrace.queues.svc")
}

func TestChartExposesTheGatewaysInTheNodes(t *testing.T) {
	r := render(t, `{gateway: {inNodes: true, args: [--kafka-connections=5]}, serviceMonitor: {enabled: true},
 tls: {secretName: nodes, peerMode: plaintext, publicName: mq.example.com, gatewaySecretName: own, gatewayClientCASecretName: clients}}`)
	require.NotContains(t, r, "StatefulSet/millrace-gateway")
	require.Contains(t, r["Service/millrace"].Spec.Ports, struct{ Name string }{"kafka"})
	scraped := r["ServiceMonitor/millrace-nodes"].Spec.Endpoints[1]
	require.Equal(t, "millrace-gateway", scraped.Relabelings[0].Replacement)
	require.Contains(t, r["Service/millrace-nodes"].Spec.Ports, struct{ Name string }{scraped.Port})

	pod := r.pods(t, map[string]map[string]string{"millrace": secrets, "nodes": {}, "own": {"tls.crt": "own"}, "clients": {"ca.crt": "clients"}})[0]
	require.Contains(t, pod.command, "--kafka-connections=5")
	content := map[string]string{}
	for _, arg := range pod.command {
		flag, path, _ := strings.Cut(arg, "=")
		for _, m := range pod.mounts {
			if file, ok := strings.CutPrefix(path, m.target+"/"); ok && strings.HasSuffix(file, ".crt") {
				content[flag] = read(t, m.source+"/"+file)
			}
		}
	}
	require.Equal(t, map[string]string{"--listen-cert": "own", "--listen-client-ca": "clients"}, content)
}

func TestNetworkPolicyOpensTheGatewaysInTheNodesOnlyToTheirUsers(t *testing.T) {
	const nodes = "StatefulSet/millrace"
	r := render(t, `{gateway: {inNodes: true, sqs: {enabled: true, secretName: keys}}, networkPolicy: {enabled: true,
 clients: [{podSelector: {matchLabels: {app: shop}}}], monitoring: [{podSelector: {matchLabels: {app: prometheus}}}]}}`)
	require.ElementsMatch(t, []int{7654, 9092, 9324}, r.openPorts(nodes, map[string]any{"app": "shop"}))
	require.ElementsMatch(t, []int{7655, 7657}, r.openPorts(nodes, map[string]any{"app": "prometheus"}))
	require.Empty(t, r.openPorts(nodes, map[string]any{"app": "other"}))
	require.Contains(t, r.openPorts(nodes, r[nodes].Spec.Template.Metadata.Labels), 9092, "the gateways probe each other")
}

// publishPort forwards a port of the test's loopback to a container, as Docker does.
func publishPort(t *testing.T, port string, to *container, target int) {
	l, err := net.Listen("tcp", "127.0.0.1:"+port)
	require.NoError(t, err)
	proxy := faultnet.Serve(l, func() (net.Conn, error) { return net.Dial("tcp", fmt.Sprint(to.addr, ":", target)) }, 0, nil)
	t.Cleanup(func() { require.NoError(t, proxy.Close()) })
}

func TestComposeRunsAGatewayInEachNode(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	_, commands, _ := strings.Cut(read(t, "../../docs/operations/deployment.md"), "```bash\nopenssl req")
	commands, _, _ = strings.Cut(commands, "docker compose")
	run(t, "sh", "-ec", "cd "+dir+"; mkdir secrets; openssl req"+commands)
	authority, all := dir+"/secrets/tls.crt", maps.Clone(secrets)
	all["tls.crt"], all["tls.key"] = read(t, authority), read(t, dir+"/secrets/tls.key")

	project := readCompose(t, "gateway-in-nodes.yaml", "tls.yaml")
	require.NotContains(t, project.Services, "gateway")
	c := project.cluster(t, all)
	c.client.mounts = append(c.client.mounts, mount{source: authority, target: "/ca.crt"})
	c.client.env = append(c.client.env, "MILLRACE_TLS_CA=/ca.crt")
	c.found()
	c.awaitGateways(c.nodes...)
	for _, n := range c.nodes {
		for _, port := range project.Services[n.name].Ports {
			publishPort(t, port.Published, n, port.Target)
		}
	}
	onHost := func(args ...string) string {
		return run(t, "kcat", secureKcat(authority, secrets["admin-password"], args...)...)
	}
	advertised := map[string]string{"127.0.0.1:9092": "1", "127.0.0.1:9093": "2", "127.0.0.1:9094": "3"}
	for addr := range advertised {
		system.Await(t, addr+" to list every gateway", func() bool { return maps.Equal(advertised, brokersIn(onHost("-L", "-b", addr))) })
	}
	require.ElementsMatch(t, c.sent, strings.Fields(onHost("-b", "127.0.0.1:9093", "-e", "-X", "auto.offset.reset=earliest", "-G", "shop", "orders")))

	// A gateway is listed until a probe fails, so only a stopped one shows that they probe each other.
	c.stop(c.nodes[2])
	delete(advertised, "127.0.0.1:9094")
	system.Await(t, "two gateways", func() bool { return maps.Equal(advertised, brokersIn(onHost("-L", "-b", "127.0.0.1:9092"))) })
}
