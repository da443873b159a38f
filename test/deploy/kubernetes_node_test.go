//go:build kubernetes

package deploy

import (
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

// This file starts a Kubernetes of one machine inside the test's namespaces.

const (
	machineAddr  = "10.200.0.1"
	podRange     = "10.201.0.0/16"
	serviceRange = "10.202.0.0/16"
	volumeCount  = 40 // a volume is not used again after its claim is deleted

	// machineDir holds the configuration, logs and volumes. isolate gives /var/lib a temporary directory.
	machineDir = "/var/lib/machine"
)

// kernelSettings are those that the kubelet changes, and that no namespace covers.
var kernelSettings = []string{"kernel/keys/root_maxbytes", "kernel/keys/root_maxkeys", "kernel/panic", "kernel/panic_on_oops",
	"vm/overcommit_memory", "vm/panic_on_oom"}

// startKubernetes returns when pods can run. kubectl and helm then use it, and this process resolves names as a pod does.
func startKubernetes(t *testing.T) {
	isolate(t)
	startRuntime(t)
	startControlPlane(t)
	startKubelet(t)
	startDNS(t)
	addVolumes(t)
	eventually(t, "the machine", func() bool {
		return succeeds("kubectl", "wait", "--for=condition=Ready", "--timeout=5s", "node/machine") && succeeds("kubectl", "get", "serviceaccount", "default")
	})
}

// isolate replaces everything that Kubernetes would change on the host, and creates a network without a route outside.
func isolate(t *testing.T) {
	controllers := strings.Fields(os.Getenv("TEST_CGROUPS"))
	require.NotEmpty(t, controllers, "run this test with make kubernetes-test")
	run(t, "hostname", "machine")
	for _, dir := range []string{"/var/lib", "/var/log"} {
		// Not t.TempDir, which cannot be removed while pods have mounts in it.
		own, err := os.MkdirTemp("", "var")
		require.NoError(t, err)
		run(t, "mount", "--bind", own, dir)
	}
	for _, setting := range kernelSettings {
		path := "/proc/sys/" + setting
		run(t, "mount", "--bind", machineFile(t, setting, read(t, path)), path)
	}
	// Mounted again, each hierarchy starts at the test's own group.
	hierarchies := map[string]string{}
	for _, controller := range controllers {
		dir, err := filepath.EvalSymlinks("/sys/fs/cgroup/" + controller)
		require.NoError(t, err)
		hierarchies[dir] = strings.Replace(filepath.Base(dir), "systemd", "none,name=systemd", 1)
	}
	run(t, "mount", "-t", "tmpfs", "tmpfs", "/sys/fs/cgroup")
	for dir, options := range hierarchies {
		require.NoError(t, os.Mkdir(dir, 0o755))
		run(t, "mount", "-t", "cgroup", "-o", options, "cgroup", dir)
	}
	run(t, "mount", "--make-rshared", "/")

	// The bridge has no ports, so that packets to the address of a deleted pod get no answer.
	run(t, "ip", "link", "add", "machine", "up", "type", "bridge")
	run(t, "ip", "address", "add", machineAddr+"/32", "dev", "machine")
	run(t, "ip", "route", "add", podRange, "dev", "machine")
	run(t, "ip", "route", "add", serviceRange, "dev", "machine")
	require.Empty(t, run(t, "ip", "route", "show", "default"))
}

func startRuntime(t *testing.T) {
	network := machineFile(t, "cni/pods.conflist", fmt.Sprintf(`{"cniVersion": "1.0.0", "name": "pods", "plugins": [
		{"type": "ptp", "ipam": {"type": "host-local", "subnet": %q, "routes": [{"dst": "0.0.0.0/0"}]}}]}`, podRange))
	daemon(t, "containerd", "--config", machineFile(t, "containerd.toml", fmt.Sprintf(`version = 2
disabled_plugins = ["io.containerd.internal.v1.opt"]

[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "docker.io/library/sandbox:local"
disable_apparmor = true
restrict_oom_score_adj = true

[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "/usr/lib/cni"
conf_dir = %q
`, filepath.Dir(network))))
	eventually(t, "containerd", func() bool { return succeeds("ctr", "version") })
	importImage(t, sandboxImage(t))
}

// sandboxImage builds the image whose process holds a pod's namespaces, and returns its archive.
func sandboxImage(t *testing.T) string {
	dir := t.TempDir()
	image, archive := dir+"/oci:local", dir+"/image.tar"
	run(t, "umoci", "init", "--layout", dir+"/oci")
	run(t, "umoci", "new", "--image", image)
	run(t, "umoci", "insert", "--image", image, system.Tool(t, "busybox"), "/sleep")
	run(t, "umoci", "config", "--image", image, "--os=linux", "--architecture="+runtime.GOARCH, "--config.entrypoint=/sleep", "--config.cmd=1000000")
	run(t, "skopeo", "--tmpdir", dir, "copy", "oci:"+image, "docker-archive:"+archive+":sandbox:local")
	return archive
}

func importImage(t *testing.T, archive string) {
	run(t, "ctr", "-n", "k8s.io", "images", "import", archive)
}

func startControlPlane(t *testing.T) {
	key, certificate, token := machineDir+"/api.key", machineDir+"/api.crt", rand.Text()
	run(t, "openssl", "req", "-x509", "-noenc", "-newkey", "rsa:2048", "-keyout", key, "-out", certificate,
		"-subj", "/CN=api", "-addext", "subjectAltName=IP:"+machineAddr)
	config := machineFile(t, "kubeconfig", fmt.Sprintf(`
apiVersion: v1
kind: Config
current-context: test
contexts: [{name: test, context: {cluster: test, user: test}}]
clusters: [{name: test, cluster: {server: "https://%s:6443", certificate-authority: %s}}]
users: [{name: test, user: {token: %s}}]
`, machineAddr, certificate, token))
	t.Setenv("KUBECONFIG", config)
	t.Setenv("KUBECACHEDIR", machineDir+"/cache")
	t.Setenv("HELM_CACHE_HOME", machineDir+"/cache")

	daemon(t, "etcd", "--data-dir=/var/lib/etcd", "--unsafe-no-fsync")
	daemon(t, "kube-apiserver", "--etcd-servers=http://127.0.0.1:2379",
		"--advertise-address="+machineAddr, "--service-cluster-ip-range="+serviceRange,
		"--tls-cert-file="+certificate, "--tls-private-key-file="+key,
		"--token-auth-file="+machineFile(t, "tokens.csv", token+",test,test,system:masters\n"),
		"--service-account-issuer=test", "--service-account-key-file="+key, "--service-account-signing-key-file="+key,
		"--kubelet-preferred-address-types=InternalIP",
		"--watch-cache=false") // it needs a newer etcd than conda-forge has
	eventually(t, "the API server", func() bool { return succeeds("kubectl", "get", "--raw=/readyz") })
	daemon(t, "kube-scheduler", "--kubeconfig="+config, "--leader-elect=false")
	daemon(t, "kube-controller-manager", "--kubeconfig="+config, "--leader-elect=false",
		"--root-ca-file="+certificate, "--service-account-private-key-file="+key, "--flex-volume-plugin-dir="+machineDir+"/plugins")
	run(t, "kubectl", "label", "namespace", "default", "pod-security.kubernetes.io/enforce=restricted")
}

func startKubelet(t *testing.T) {
	config := "--kubeconfig=" + os.Getenv("KUBECONFIG")
	daemon(t, "kubelet", config, "--node-ip="+machineAddr, "--config="+machineFile(t, "kubelet.yaml", fmt.Sprintf(`
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
clusterDNS: [%s]
clusterDomain: cluster.local
resolvConf: ""
volumePluginDir: %s/plugins
syncFrequency: 10s # for changed Secrets
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}

# It does not manage the host, and takes it as it is.
cgroupsPerQOS: false
enforceNodeAllocatable: []
evictionHard: {nodefs.available: "0%%"}
failCgroupV1: false
failSwapOn: false
imageGCHighThresholdPercent: 100
localStorageCapacityIsolation: false
makeIPTablesUtilChains: false
oomScoreAdj: 0
`, machineAddr, machineDir)))
	daemon(t, "kube-proxy", config, "--proxy-mode=nftables", "--cluster-cidr="+podRange, "--oom-score-adj=0",
		"--conntrack-max-per-core=0") // any other value changes the host's limit
}

// startDNS caches answers for 30 s, as kubeadm's configuration of CoreDNS does.
func startDNS(t *testing.T) {
	daemon(t, "coredns", "-conf", machineFile(t, "Corefile", fmt.Sprintf(`. {
	bind %s
	cache 30
	kubernetes cluster.local {
		kubeconfig %s test
		ttl 30
	}
}
`, machineAddr, os.Getenv("KUBECONFIG"))))
	resolver := "nameserver " + machineAddr + "\nsearch default.svc.cluster.local svc.cluster.local cluster.local\noptions ndots:5\n"
	run(t, "mount", "--bind", machineFile(t, "resolv.conf", resolver), "/etc/resolv.conf")
}

// addVolumes stands in for a provisioner, whose volumes belong to root.
func addVolumes(t *testing.T) {
	var volumes strings.Builder
	for i := range volumeCount {
		dir := fmt.Sprint(machineDir, "/volumes/", i)
		require.NoError(t, os.MkdirAll(dir+"/lost+found", 0o700))
		fmt.Fprintf(&volumes, `---
apiVersion: v1
kind: PersistentVolume
metadata: {name: volume-%d}
spec:
  accessModes: [ReadWriteOnce]
  capacity: {storage: 1Ti}
  local: {path: %s}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [machine]}]}]}}
`, i, dir)
	}
	run(t, "kubectl", "create", "-f", machineFile(t, "volumes.yaml", volumes.String()))
}

// machineFile writes a file below machineDir, and returns its path.
func machineFile(t *testing.T, name, text string) string {
	path := filepath.Join(machineDir, name)
	require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
	require.NoError(t, os.WriteFile(path, []byte(text), 0o644))
	return path
}

// daemon runs a server until the test ends, and shows the end of its log if it has exited before.
func daemon(t *testing.T, program string, args ...string) {
	cmd := exec.Command(system.Tool(t, program), args...)
	log, err := os.Create(machineFile(t, program+".log", ""))
	require.NoError(t, err)
	defer log.Close()
	cmd.Dir, cmd.Stdout, cmd.Stderr = machineDir, log, log
	p := system.Start(t, cmd)
	t.Cleanup(func() {
		if p.Exited() {
			t.Errorf("%s has exited:\n%s", program, run(t, "tail", log.Name()))
		}
	})
}

func succeeds(program string, args ...string) bool {
	return exec.Command(program, args...).Run() == nil
}

// eventually is system.Await for conditions that are costly to check, and for controllers that take their time.
func eventually(t *testing.T, what string, done func() bool) {
	t.Helper()
	for deadline := time.Now().Add(5 * time.Minute); !done(); time.Sleep(time.Second) {
		require.False(t, time.Now().After(deadline), "still waiting for %s", what)
	}
}
