package deploy

import (
	"encoding/base64"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

// prepareRelease runs cluster prepare, and returns its directory and the content of its Secrets.
func prepareRelease(t *testing.T) (dir string, secrets map[string]map[string]string) {
	dir, secrets = t.TempDir(), map[string]map[string]string{}
	run(t, system.Binary(t), "cluster", "prepare", dir, "--kubernetes", "queues/millrace")
	for _, document := range append(strings.Split(read(t, dir+"/certificates.yaml"), "---\n"), read(t, dir+"/secret.yaml")) {
		var secret object
		decode(t, document, &secret)
		require.Equal(t, "queues", secret.Metadata.Namespace)
		for key, encoded := range secret.Data {
			value, err := base64.StdEncoding.DecodeString(encoded)
			require.NoError(t, err)
			secret.Data[key] = string(value)
		}
		secrets[secret.Metadata.Name] = secret.Data
	}
	return dir, secrets
}

func TestChartRunsAPreparedRelease(t *testing.T) {
	t.Parallel()
	dir, mounted := prepareRelease(t)
	r := render(t, read(t, dir+"/values.yaml")+"gateway: {enabled: true}\nbackup: {enabled: true}\n")
	c := r.cluster(t, mounted)
	c.client.mounts = []mount{{source: dir + "/client", target: "/secrets"}}
	c.client.env = append(c.client.env, "MILLRACE_TLS_CA=/secrets/ca.crt")
	c.found()
	require.Contains(t, c.nodes[0].env, "MILLRACE_CLUSTER_TLS_NAMES=millrace-node")
	gateways := r.startGateways(c, mounted)
	run(t, "openssl", "s_client", "-connect", gateways[1].addr+":9092", "-CAfile", dir+"/client/ca.crt", "-verify_hostname", gateways[1].name, "-verify_return_error")
	backup := r.podsOf(t, "millrace-backup", mounted)[0]
	c.start(backup)
	system.Await(t, "the first point", func() bool {
		_, err := os.Stat(filepath.Join(backup.data, "chain-00000001", "000000001.record"))
		return err == nil
	})

	ofNodes := []string{mounted["millrace-tls"]["tls.key"], mounted["millrace-peer-tls"]["tls.key"], mounted["millrace"]["cluster-secret"]}
	for _, m := range slices.Concat(gateways[0].mounts, backup.mounts) {
		if m.writable {
			continue
		}
		entries, err := os.ReadDir(m.source)
		require.NoError(t, err)
		for _, e := range entries {
			require.NotContains(t, ofNodes, read(t, filepath.Join(m.source, e.Name())), m.target)
		}
	}
}

func TestChartTurnsOnPeerTLSByRollingUpdates(t *testing.T) {
	t.Parallel()
	_, mounted := prepareRelease(t)
	mounted["millrace"] = secrets
	const quick = "drain: {graceSeconds: 0}\n"
	c := render(t, quick).cluster(t, mounted)
	c.found()
	for _, mode := range []string{"optional", "required"} {
		updated := render(t, quick+"tls: {peerSecretName: millrace-peer-tls, peerMode: "+mode+"}").pods(t, mounted)
		for i, n := range slices.Backward(c.nodes) {
			c.stop(n)
			dataVolume := n.mounts[:1]
			n.env, n.mounts = updated[i].env, slices.Concat(dataVolume, updated[i].mounts[1:])
			c.start(n)
			c.awaitReady(n)
		}
		c.publishAndRead(c.nodes...)
	}
}

func TestChartGatewaysRequireTheCertificatesThatNodesRequire(t *testing.T) {
	const values = "gateway.enabled=true,gateway.inNodes=true,tls.secretName=nodes,tls.peerSecretName=peers,tls.gatewaySecretName=own," +
		"tls.clientCASecretName=of-nodes,tls.clientSecretName=pods,tls.gatewayClientCASecretName="
	for _, template := range []string{"templates/gateway.yaml", "templates/statefulset.yaml"} {
		with := func(name string) string {
			return run(t, "helm", "template", chart, "-s", template, "--set", values+name)
		}
		require.Contains(t, with(""), "--listen-client-ca=")
		require.Equal(t, with("of-nodes"), with(""))
		require.Contains(t, with("of-gateways"), "of-gateways")
		require.NotContains(t, with("none"), "--listen-client-ca=")
	}
}

func TestChartTellsTheNodesThatPlaintextIsChosen(t *testing.T) {
	r := render(t, "tls: {secretName: nodes, peerMode: plaintext}")
	require.Contains(t, r.pods(t, map[string]map[string]string{"millrace": secrets, "nodes": {}})[0].env, "MILLRACE_CLUSTER_TLS_CA=off")
}

// The Secret of a public authority has no ca.crt, and its certificate has no name within Kubernetes.
func TestChartUsesAPublicName(t *testing.T) {
	r := render(t, "{tls: {secretName: nodes, peerMode: plaintext, gatewaySecretName: own, publicName: mq.example.com}, gateway: {enabled: true}, backup: {enabled: true}}")
	mounted := map[string]map[string]string{"millrace": secrets, "own": {}}
	require.Subset(t, r.podsOf(t, "millrace-gateway", mounted)[0].command, []string{"--addr=mq.example.com:7654", "--tls-ca=system"})
	require.Subset(t, r.podsOf(t, "millrace-backup", mounted)[0].env, []string{"MILLRACE_ADDR=mq.example.com:7654", "MILLRACE_TLS_CA=system"})
}

func TestEachServiceMonitorSelectsOneService(t *testing.T) {
	r := render(t, "{serviceMonitor: {enabled: true, topics: true, labels: {release: prometheus}}, gateway: {enabled: true}, backup: {enabled: true}, outbox: {enabled: true, secretName: shop}}")
	for name, job := range map[string]string{"millrace-nodes": "millrace", "millrace-gateway": "millrace-gateway", "millrace-backup": "millrace-backup", "millrace-outbox": "millrace-outbox"} {
		monitor := r["ServiceMonitor/"+name]
		require.Equal(t, "prometheus", monitor.Metadata.Labels["release"])
		require.Equal(t, job, monitor.Spec.Endpoints[0].Relabelings[0].Replacement)
		var selected []string
		for _, o := range r {
			matches := o.Kind == "Service"
			for label, value := range monitor.Spec.Selector["matchLabels"].(map[string]any) {
				matches = matches && o.Metadata.Labels[label] == value
			}
			if matches {
				selected = append(selected, o.Metadata.Name)
			}
		}
		require.Equal(t, []string{name}, selected)
	}
}

// Kubernetes refuses any change to the claim templates of a StatefulSet.
func TestBackupKeepsItsClaimTemplates(t *testing.T) {
	config := mockKubernetes(t)
	upgrade := func(namespace, values string) []string {
		return []string{"template", "millrace", chart, "-n", namespace, "-s", "templates/backup.yaml", "--kubeconfig", config, "--dry-run=server",
			"--disable-openapi-validation", "--take-ownership", "--set", "backup.enabled=true," + values}
	}
	const claims = "volumeClaimTemplates"
	require.Contains(t, run(t, "helm", upgrade("on-volume", "backup.store=s3://b/p")...), claims)
	require.NotContains(t, run(t, "helm", upgrade("on-s3", "backup.store=s3://b/p")...), claims)
	require.Contains(t, refusal(t, upgrade("on-s3", "backup.store=")...), "kubectl delete statefulset")
	require.NotContains(t, run(t, "helm", upgrade("new", "backup.store=s3://b/p")...), claims)
	require.Contains(t, run(t, "helm", upgrade("new", "backup.store=s3://b/p,backup.keepVolume=true")...), claims)
}
