package deploy

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

const chart = "../../deploy/helm/millrace"

// object has the fields that the tests read, of every kind that the chart renders.
type object struct {
	Kind     string
	Metadata struct {
		Name, Namespace string
		Labels          map[string]string
	}
	Data map[string]string
	Spec struct {
		Replicas            int
		ServiceName         string `yaml:"serviceName"`
		PodManagementPolicy string `yaml:"podManagementPolicy"`
		ClusterIP           string `yaml:"clusterIP"`
		PublishNotReady     bool   `yaml:"publishNotReadyAddresses"`
		MaxUnavailable      int    `yaml:"maxUnavailable"`
		Endpoints           []struct {
			Port        string
			Relabelings []struct{ Replacement string }
		}
		Ports    []struct{ Name string }
		Selector map[string]any
		Claims   []struct{ Metadata struct{ Name string } } `yaml:"volumeClaimTemplates"`
		Template struct {
			Metadata struct {
				Labels      map[string]any
				Annotations map[string]string
			}
			Spec pod
		}
		PodSelector selector `yaml:"podSelector"`
		Ingress     []ingressRule
		Egress      []map[string]any
	}
}

type pod struct {
	Security struct {
		NonRoot bool                  `yaml:"runAsNonRoot"`
		User    int                   `yaml:"runAsUser"`
		Group   int                   `yaml:"runAsGroup"`
		FSGroup int                   `yaml:"fsGroup"`
		Seccomp struct{ Type string } `yaml:"seccompProfile"`
	} `yaml:"securityContext"`
	Volumes []struct {
		Name   string
		Secret struct {
			Name  string      `yaml:"secretName"`
			Mode  os.FileMode `yaml:"defaultMode"`
			Items []struct{ Key, Path string }
		}
	}
	ServiceAccount string `yaml:"serviceAccountName"`
	Affinity       map[string]any
	InitContainers []struct{ Image string } `yaml:"initContainers"`
	Containers     []struct {
		Image         string
		Command, Args []string
		EnvFrom       []struct {
			Secret struct{ Name string } `yaml:"secretRef"`
		} `yaml:"envFrom"`
		Env []struct {
			Name, Value string
			From        struct {
				Field struct {
					Path string `yaml:"fieldPath"`
				} `yaml:"fieldRef"`
				Map struct{ Name, Key string } `yaml:"configMapKeyRef"`
			} `yaml:"valueFrom"`
		}
		Ports []struct {
			Name   string
			Number int `yaml:"containerPort"`
		}
		Mounts []struct {
			Name     string
			Path     string `yaml:"mountPath"`
			ReadOnly bool   `yaml:"readOnly"`
		} `yaml:"volumeMounts"`
		Security  map[string]any `yaml:"securityContext"`
		Startup   probe          `yaml:"startupProbe"`
		Readiness probe          `yaml:"readinessProbe"`
		Liveness  probe          `yaml:"livenessProbe"`
	}
}

type probe struct {
	Get struct{ Path, Port string } `yaml:"httpGet"`
}

// release is a rendered chart, by kind/name.
type release map[string]object

// render lints and renders the chart with a values file.
func render(t *testing.T, values string) release {
	file := filepath.Join(files(t, 0, 0o600, map[string]string{"values.yaml": values}), "values.yaml")
	run(t, "helm", "lint", "--strict", chart, "-f", file)
	r := release{}
	for document := range strings.SplitSeq(run(t, "helm", "template", "millrace", chart, "-n", "queues", "-f", file), "\n---\n") {
		var o object
		decode(t, document, &o)
		r[o.Kind+"/"+o.Metadata.Name] = o
	}
	return r
}

// pods does for a release what Kubernetes does: it names the pods, expands their variables and fills their volumes.
func (r release) pods(t *testing.T, secrets map[string]map[string]string) []*container {
	return r.podsOf(t, "millrace", secrets)
}

func (r release) podsOf(t *testing.T, workload string, secrets map[string]map[string]string) (nodes []*container) {
	set, found := r["StatefulSet/"+workload]
	if !found {
		set = r["Deployment/"+workload]
	}
	im := readImage(t)
	p := set.Spec.Template.Spec
	spec := p.Containers[0]
	if spec.Command == nil {
		spec.Command = im.entrypoint
	}
	for i := range set.Spec.Replicas {
		name := fmt.Sprintf("%s-%d", set.Metadata.Name, i)
		n := &container{name: fmt.Sprintf("%s.%s.%s.svc.cluster.local", name, set.Spec.ServiceName, set.Metadata.Namespace), hostname: name,
			command: slices.Clone(spec.Command), env: slices.Clone(im.env), user: owner(p.Security.User, p.Security.Group)}
		var defined []string
		for _, v := range spec.Env {
			value := strings.NewReplacer(defined...).Replace(v.Value)
			if v.From.Field.Path == "metadata.name" {
				value = name
			}
			if v.From.Field.Path == "metadata.labels['topology.kubernetes.io/zone']" {
				value = fmt.Sprint("zone-", i)
			}
			if from := v.From.Map; from.Name != "" {
				value = r["ConfigMap/"+from.Name].Data[from.Key]
			}
			n.env, defined = append(n.env, v.Name+"="+value), append(defined, "$("+v.Name+")", value)
		}
		for _, arg := range spec.Args {
			n.command = append(n.command, strings.NewReplacer(defined...).Replace(arg))
		}
		n.data = directory(t, 0, p.Security.FSGroup, 0o775|os.ModeSetgid)
		require.NoError(t, os.Mkdir(filepath.Join(n.data, "lost+found"), 0o700))
		sources := map[string]string{}
		for _, claim := range set.Spec.Claims {
			sources[claim.Metadata.Name] = n.data
		}
		for _, v := range p.Volumes {
			require.Contains(t, secrets, v.Secret.Name)
			content := secrets[v.Secret.Name]
			if v.Secret.Items != nil {
				content = map[string]string{}
				for _, item := range v.Secret.Items {
					require.Contains(t, secrets[v.Secret.Name], item.Key)
					content[item.Path] = secrets[v.Secret.Name][item.Key]
				}
			}
			sources[v.Name] = files(t, p.Security.FSGroup, v.Secret.Mode, content)
		}
		for _, m := range spec.Mounts {
			n.mounts = append(n.mounts, mount{source: sources[m.Name], target: m.Path, writable: !m.ReadOnly})
		}
		nodes = append(nodes, n)
	}
	return nodes
}

// cluster returns the pods as a cluster whose nodes are ready when all their probes pass.
func (r release) cluster(t *testing.T, secrets map[string]map[string]string) *cluster {
	c, spec := newCluster(t, r.pods(t, secrets)), r["StatefulSet/millrace"].Spec.Template.Spec.Containers[0]
	ports := map[string]int{}
	for _, p := range spec.Ports {
		ports[p.Name] = p.Number
	}
	c.ready = func(n *container) bool {
		return !slices.ContainsFunc([]probe{spec.Startup, spec.Readiness, spec.Liveness}, func(p probe) bool {
			return !c.answers(c.client, fmt.Sprintf("http://%s:%d%s", n.addr, ports[p.Get.Port], p.Get.Path))
		})
	}
	return c
}

func TestChartRunsACluster(t *testing.T) {
	t.Parallel()
	render(t, "").cluster(t, map[string]map[string]string{"millrace": secrets}).exercise()
}

// startGateways runs the gateways' pods. The last node stands for the client Service.
func (r release) startGateways(c *cluster, secrets map[string]map[string]string) []*container {
	gateways := r.podsOf(c.t, "millrace-gateway", secrets)
	c.entries["millrace.queues.svc"] = c.nodes[len(c.nodes)-1].addr
	c.start(gateways...)
	c.awaitGateways(gateways...)
	return gateways
}

func TestChartRunsGateways(t *testing.T) {
	t.Parallel()
	r := render(t, "{gateway: {enabled: true, sqs: {enabled: true, secretName: keys}}, drain: {graceSeconds: 0}}")
	labels := r["StatefulSet/millrace-gateway"].Spec.Template.Metadata.Labels
	require.Equal(t, labels, r["Service/millrace-gateway"].Spec.Selector)
	require.NotEqual(t, labels, r["Service/millrace"].Spec.Selector)
	c := r.cluster(t, map[string]map[string]string{"millrace": secrets})
	c.found()
	gateways := r.startGateways(c, map[string]map[string]string{"keys": sqsKeys})
	system.Await(t, "one gateway to list both", func() bool {
		listed := c.kafkaMetadata(c.client, gateways[0].addr+":9092")
		return strings.Contains(listed, gateways[0].name+":9092") && strings.Contains(listed, gateways[1].name+":9092")
	})
	c.requireSQS(gateways[1], "millrace-gateway.queues.svc")
	c.stop(gateways...)
}

func TestChartRunsABackup(t *testing.T) {
	t.Parallel()
	r, all := render(t, "{backup: {enabled: true}, drain: {graceSeconds: 0}}"), map[string]map[string]string{"millrace": secrets}
	c := r.cluster(t, all)
	c.found()
	backup := r.podsOf(t, "millrace-backup", all)[0]
	c.entries["millrace.queues.svc"] = c.nodes[0].addr
	c.start(backup)
	system.Await(t, "the first point", func() bool {
		_, err := os.Stat(filepath.Join(backup.data, "chain-00000001", "000000001.record"))
		return err == nil
	})
	require.True(t, c.answers(c.client, "http://"+backup.addr+":7658/metrics"))
	c.stop(backup)
}

// gateway/test/outbox runs the relay with a database.
func TestChartRunsAnOutboxRelay(t *testing.T) {
	t.Parallel()
	r := render(t, "{outbox: {enabled: true, secretName: shop}, drain: {graceSeconds: 0}}")
	require.Equal(t, r["Deployment/millrace-outbox"].Spec.Template.Metadata.Labels, r["Service/millrace-outbox"].Spec.Selector)
	c := r.cluster(t, map[string]map[string]string{"millrace": secrets})
	c.found()
	c.entries["millrace.queues.svc"] = c.nodes[0].addr
	c.requireOutboxRelay(func(secrets map[string]string) *container {
		return r.podsOf(t, "millrace-outbox", map[string]map[string]string{"shop": secrets})[0]
	})
}

func TestChartRunsAClusterWithTLSAndTheAPI(t *testing.T) {
	t.Parallel()
	public, private, err := ed25519.GenerateKey(nil)
	require.NoError(t, err)
	template := &x509.Certificate{Subject: pkix.Name{CommonName: "millrace"}, DNSNames: []string{"*.millrace-nodes.queues.svc.cluster.local", "millrace.queues.svc"}, NotAfter: time.Now().Add(time.Hour),
		IsCA: true, BasicConstraintsValid: true, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}}
	der, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	require.NoError(t, err)
	key, err := x509.MarshalPKCS8PrivateKey(private)
	require.NoError(t, err)
	cert := string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
	tls := map[string]string{"ca.crt": cert, "tls.crt": cert, "tls.key": string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}))}

	r := render(t, "{secretName: mine, tls: {secretName: certificate, peers: true, peerNames: [millrace.queues.svc]}, api: {enabled: true}, gateway: {enabled: true}, config: {limits.inflight_bytes: 134217728}}")
	mounted := map[string]map[string]string{"mine": secrets, "certificate": tls}
	c := r.cluster(t, mounted)
	authority := files(t, 0, 0o644, tls)
	c.client.mounts, c.client.env = append(c.client.mounts, mount{source: authority, target: "/tls"}), append(c.client.env, "MILLRACE_TLS_CA=/tls/ca.crt")
	c.found()
	r.startGateways(c, mounted)
	require.Contains(t, c.nodes[0].env, "MILLRACE_LIMITS_INFLIGHT_BYTES=134217728")
	require.Contains(t, run(t, "curl", "-q", "--noproxy", "*", "-fsS", "--cacert", filepath.Join(authority, "ca.crt"), "-u", "admin:"+strings.TrimSpace(secrets["admin-password"]),
		"--resolve", "millrace.queues.svc:7680:"+c.nodes[1].addr, "https://millrace.queues.svc:7680/v1/topics"), `"orders"`)
}

func TestChartScalesUpWithoutAuthentication(t *testing.T) {
	t.Parallel()
	only := map[string]map[string]string{"millrace": {"cluster-secret": secrets["cluster-secret"]}}
	c := render(t, "auth: false").cluster(t, only)
	c.client.env = nil
	id := c.found()

	added := render(t, "{auth: false, replicas: 5}").pods(t, only)[3:]
	c.nodes = append(c.nodes, added...)
	c.start(added...)
	c.awaitReady(c.nodes...)
	c.publishAndRead(c.nodes...)
	s := c.status(added[1])
	require.Equal(t, id, s.Cluster)
	require.Len(t, s.Nodes, 5)
}

func TestUpgradedChartReplacesOneEmptyVolumeButNotAll(t *testing.T) {
	t.Parallel()
	mounted := map[string]map[string]string{"millrace": secrets}
	r := render(t, "")
	c := r.cluster(t, mounted)
	id := c.found()
	r["ConfigMap/millrace-nodes"].Data["bootstrap"] = "off"

	c.stop(c.nodes...)
	empty := r.pods(t, mounted)
	c.start(empty...)
	c.awaitLog(empty[0], "If it had data, mount its volume")
	require.NoFileExists(t, filepath.Join(empty[0].data, "CLUSTER"))
	c.stop(empty...)

	c.nodes[0] = empty[0]
	c.start(c.nodes...)
	c.awaitReady(c.nodes...)
	c.publishAndRead(c.nodes...)
	require.Equal(t, id, c.status(c.nodes[0]).Cluster)
}

// The tests above imitate Kubernetes, and rely on these settings.
func TestChartGivesPodsTheirZones(t *testing.T) {
	pods := render(t, "zoneLabel: topology.kubernetes.io/zone").pods(t, map[string]map[string]string{"millrace": {}})
	require.Contains(t, pods[2].env, "MILLRACE_CLUSTER_ZONE=zone-2")
}

func TestChartObjectsFitTogether(t *testing.T) {
	r := render(t, "")
	require.Len(t, r, 5)
	set, budget := r["StatefulSet/millrace"].Spec, r["PodDisruptionBudget/millrace"].Spec
	headless, labels := r["Service/"+set.ServiceName].Spec, set.Template.Metadata.Labels
	require.Equal(t, "Parallel", set.PodManagementPolicy)
	require.Equal(t, "None", headless.ClusterIP)
	require.True(t, headless.PublishNotReady)
	require.Equal(t, 1, budget.MaxUnavailable)
	require.NotEmpty(t, labels)
	for _, selector := range []any{set.Selector["matchLabels"], budget.Selector["matchLabels"], headless.Selector, r["Service/millrace"].Spec.Selector} {
		require.Equal(t, labels, selector)
	}

	p := set.Template.Spec
	require.True(t, p.Security.NonRoot)
	require.Equal(t, "RuntimeDefault", p.Security.Seccomp.Type)
	require.Equal(t, map[string]any{"allowPrivilegeEscalation": false, "readOnlyRootFilesystem": true, "capabilities": map[string]any{"drop": []any{"ALL"}}}, p.Containers[0].Security)

	impatient := render(t, "{startup: {waitForSync: false}, antiAffinity: preferred}")
	require.Equal(t, "/readyz?exclude=cluster", impatient["StatefulSet/millrace"].Spec.Template.Spec.Containers[0].Startup.Get.Path)
}

func TestChartScalesWithoutChangingThePods(t *testing.T) {
	template := func(replicas string) string {
		_, pods, found := strings.Cut(run(t, "helm", "template", "millrace", chart, "-s", "templates/statefulset.yaml", "--set", "replicas="+replicas), "\n  template:\n")
		require.True(t, found)
		return pods
	}
	require.Equal(t, template("3"), template("5"))
	require.Len(t, strings.Split(render(t, "replicas: 5")["ConfigMap/millrace-nodes"].Data["join"], ","), 5)
}

// refusal returns what a helm command that must fail prints.
func refusal(t *testing.T, args ...string) string {
	out, err := exec.Command(system.Tool(t, "helm"), args...).CombinedOutput()
	require.Error(t, err, args)
	return string(out)
}

func TestChartRefusesBadValues(t *testing.T) {
	for value, want := range map[string]string{
		"replicas=2":             "replicas",
		"replica=5":              "replica",
		"outbox.enabled=true":    "outbox.secretName",
		"jobs=null,outbox=null":  "--reset-then-reuse-values",
		"tls.peers=true":         "tls.peers needs tls.secretName",
		`config.cluster\.join=a`: "the chart sets cluster.join",

		"tls.peers=true,tls.secretName=a":    "tls.peers needs tls.peerNames",
		`zoneLabel=a,config.cluster\.zone=a`: "the chart sets cluster.zone",

		"gateway.enabled=true,tls.secretName=a,tls.peerSecretName=b": "set tls.gatewaySecretName",

		"backup.enabled=true,tls.secretName=a,tls.peerSecretName=p,tls.clientCASecretName=b": "set tls.clientSecretName",

		"gateway.inNodes=true,tls.gatewaySecretName=a":         "set tls.secretName",
		"gateway.inNodes=true,tls.gatewayClientCASecretName=a": "needs tls.secretName",
		"gateway.inNodes=true,gateway.sqs.enabled=true":        "needs gateway.sqs.secretName",

		"gateway.inNodes=true,tls.secretName=a,tls.peerSecretName=p,tls.publicName=b": "set tls.gatewaySecretName",

		"tls.secretName=a":                            "between nodes in clear text",
		"tls.secretName=a,tls.peerMode=optional":      "between nodes in clear text",
		"tls.peerSecretName=a,tls.peerMode=plaintext": "contradicts",
		"tls.peerNames={a}":                           "tls.peerNames needs tls.peerSecretName",

		"backup.store=s3://b/p":                              "needs backup.enabled=true",
		"networkPolicy.limitEgress=true":                     "needs networkPolicy.enabled=true",
		"networkPolicy.clients[0].ipBlock.cidr=192.0.2.0/24": "needs networkPolicy.enabled=true",

		"tls.clientCASecretName=a":                "tls.clientCASecretName needs tls.secretName",
		`podLabels.app\.kubernetes\.io/name=a`:    "podLabels: the chart sets",
		`commonLabels.app\.kubernetes\.io/name=a`: "commonLabels: the chart sets",
	} {
		require.Contains(t, refusal(t, "template", "millrace", chart, "--set", value), want)
	}
	require.Contains(t, refusal(t, "template", strings.Repeat("a", 50), chart), "choose another release name")
}

// mockKubernetes starts an API server that has the StatefulSet with 5 replicas, and returns its kubeconfig file.
func mockKubernetes(t *testing.T) string {
	resources := func(group string, list ...string) string {
		return fmt.Sprintf(`{"kind":"APIResourceList","groupVersion":%q,"resources":[%s]}`, group, strings.Join(list, ","))
	}
	resource := func(kind string) string {
		return fmt.Sprintf(`{"name":"%ss","kind":%q,"namespaced":true,"verbs":["get"]}`, strings.ToLower(kind), kind)
	}
	pages := map[string]string{
		"/version":        `{"major":"1","minor":"30","gitVersion":"v1.30.0"}`,
		"/api":            `{"kind":"APIVersions","versions":["v1"]}`,
		"/api/v1":         resources("v1", resource("Service"), resource("ConfigMap")),
		"/apis":           `{"kind":"APIGroupList","groups":[{"name":"apps","versions":[{"groupVersion":"apps/v1","version":"v1"}]},{"name":"policy","versions":[{"groupVersion":"policy/v1","version":"v1"}]}]}`,
		"/apis/apps/v1":   resources("apps/v1", resource("StatefulSet")),
		"/apis/policy/v1": resources("policy/v1", resource("PodDisruptionBudget")),
		"/apis/apps/v1/namespaces/default/statefulsets/millrace": `{"apiVersion":"apps/v1","kind":"StatefulSet","metadata":{"name":"millrace"},"spec":{"replicas":5}}`,

		"/apis/apps/v1/namespaces/on-volume/statefulsets/millrace-backup": `{"apiVersion":"apps/v1","kind":"StatefulSet","metadata":{"name":"millrace-backup"},"spec":{"volumeClaimTemplates":[{}]}}`,
		"/apis/apps/v1/namespaces/on-s3/statefulsets/millrace-backup":     `{"apiVersion":"apps/v1","kind":"StatefulSet","metadata":{"name":"millrace-backup"},"spec":{}}`,

		"/apis/apps/v1/namespaces/ready/statefulsets/millrace": `{"kind":"StatefulSet","status":{"readyReplicas":3}}`,
		"/api/v1/namespaces/down/configmaps/millrace-nodes":    `{"kind":"ConfigMap","data":{"bootstrap":"off"}}`,
	}
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		page, ok := pages[r.URL.Path]
		if !ok {
			http.NotFound(w, r)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		_, _ = io.WriteString(w, page) // helm reports a missing answer
	}))
	t.Cleanup(api.Close)
	dir := files(t, 0, 0o600, map[string]string{"config": fmt.Sprintf("{current-context: c, contexts: [{name: c, context: {cluster: c}}], clusters: [{name: c, cluster: {server: %q}}]}", api.URL)})
	t.Setenv("KUBECACHEDIR", dir)
	return filepath.Join(dir, "config")
}

func TestChartFoundsNoClusterOnceItHasSeenOneRun(t *testing.T) {
	args := []string{"template", "millrace", chart, "--kubeconfig", mockKubernetes(t), "--dry-run=server",
		"--disable-openapi-validation", "--take-ownership", "--set", "replicas=5",
		"-s", "templates/configmap.yaml", "-n"}
	// In the namespace default, no pod has become ready.
	for namespace, want := range map[string]string{"new": "on", "default": "on", "ready": "off", "down": "off"} {
		var nodes object
		decode(t, run(t, "helm", append(args, namespace)...), &nodes)
		require.Equal(t, want, nodes.Data["bootstrap"], namespace)
	}
}

func TestChartRefusesToScaleDown(t *testing.T) {
	args := []string{"template", "millrace", chart, "--kubeconfig", mockKubernetes(t), "--dry-run=server", "--disable-openapi-validation", "--take-ownership", "--set"}
	require.Contains(t, refusal(t, append(args, "replicas=3")...), "replicas cannot be lowered from 5 to 3")
	require.Contains(t, refusal(t, append(args, "replicas=3,removedDownTo=4")...), "set removedDownTo=3")
	lowered := run(t, "helm", append(args, "replicas=3,removedDownTo=3")...)
	require.Contains(t, lowered, "replicas: 3")
	require.Contains(t, lowered, "check-members")
	unchanged := run(t, "helm", append(args, "replicas=5,removedDownTo=5")...)
	require.Contains(t, unchanged, "replicas: 5")
	require.NotContains(t, unchanged, "check-members")
}
