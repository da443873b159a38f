//go:build kubernetes

package deploy

import (
	"context"
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol/adminwire"
)

// The two releases that make kubernetes-test builds. Each has a directory in builds with bin, deploy and image.tar.
const (
	builds   = "../../bin/kubernetes"
	current  = "current"
	previous = "previous"
)

// operator has a working directory, and the Helm release millrace that was installed from it.
type operator struct {
	dir       string
	release   string   // whose command line, chart and image the operator uses
	running   bool     // a cluster of three nodes of the current release, with gateways
	bootstrap string   // of Kafka clients
	token     string   // of admin
	confirmed []string // the messages that the cluster has acknowledged
}

func absolute(t *testing.T, path ...string) string {
	abs, err := filepath.Abs(filepath.Join(path...))
	require.NoError(t, err)
	return abs
}

// use makes the operator work with a release.
func (o *operator) use(t *testing.T, release string) {
	o.release = release
	run(t, "ln", "-sfn", absolute(t, builds, release, "deploy"), o.dir+"/deploy")
}

// try runs commands on the operator's machine, which cannot resolve the names inside Kubernetes.
func (o *operator) try(t *testing.T, script string) (output string, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
	defer cancel()
	prelude := "mount --make-rprivate /; mount --bind /dev/null /etc/resolv.conf; source " + absolute(t, "testdata/kubernetes-operator.bash") + "\n"
	cmd := exec.CommandContext(ctx, "unshare", "--mount", "bash", "-euo", "pipefail", "-c", prelude+script)
	cmd.Dir, cmd.WaitDelay = o.dir, time.Second
	cmd.Env = append(os.Environ(), "RELEASE="+o.release, "PATH="+absolute(t, builds, o.release, "bin")+":"+os.Getenv("PATH"))
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// sh is try for commands that must succeed.
func (o *operator) sh(t *testing.T, script string) string {
	t.Helper()
	out, err := o.try(t, script)
	require.NoError(t, err, "%s\n%s", script, out)
	return out
}

// millrace runs a command in the first pod, without flags or credentials.
func (o *operator) millrace(t *testing.T, args string) string {
	t.Helper()
	return run(t, "kubectl", append([]string{"exec", "millrace-0", "--", "/millrace"}, strings.Fields(args)...)...)
}

// manual returns the blocks of commands directly under a heading of a page in docs/operations.
func manual(t *testing.T, page, heading string) (blocks []string) {
	_, rest, found := strings.Cut(read(t, "../../docs/operations/"+page), "# "+heading+"\n")
	require.True(t, found, "%s has no heading %q", page, heading)
	section, _, _ := strings.Cut(rest, "\n##")
	for _, block := range regexp.MustCompile("(?s)```bash\n(.*?)```").FindAllStringSubmatch(section, -1) {
		blocks = append(blocks, block[1])
	}
	require.NotEmpty(t, blocks, "%s has no commands under %q", page, heading)
	return blocks
}

// follow runs all commands under a heading.
func (o *operator) follow(t *testing.T, page, heading string) string {
	t.Helper()
	return o.sh(t, strings.Join(manual(t, page, heading), ""))
}

// upgrade changes values of the release, and waits for its pods.
func (o *operator) upgrade(t *testing.T, flags string) {
	t.Helper()
	o.sh(t, "helm upgrade millrace deploy/helm/millrace --reuse-values --wait "+flags)
}

// destroy removes the release with its volumes and Secrets.
func (o *operator) destroy(t *testing.T) {
	o.running = false
	o.sh(t, `helm uninstall millrace --ignore-not-found --wait
		kubectl delete jobs,pods,pvc,secrets --all`)
}

// install replaces whatever runs with a new cluster of a release.
func (o *operator) install(t *testing.T, release string) {
	o.destroy(t)
	o.dir, o.confirmed = filepath.Join(o.dir, "..", strings.ReplaceAll(t.Name(), "/", "-")), nil
	require.NoError(t, os.Mkdir(o.dir, 0o700))
	o.use(t, release)
	o.follow(t, "deployment.md", "Kubernetes")
	logStartTimes(t)
	o.upgrade(t, "--set gateway.enabled=true")
	o.bootstrap = separateGateways
	o.sh(t, `kubectl port-forward millrace-0 7654
		set -a; . prod/client/client.env
		millrace topics create `+loadTopic+` partitions=6
		millrace user token admin > token`)
	o.token = strings.TrimSpace(read(t, o.dir+"/token"))
}

// requireCluster waits until the cluster has exactly n members, all up, and every partition has all its replicas.
func (o *operator) requireCluster(t *testing.T, n int) (status adminwire.Status) {
	t.Helper()
	eventually(t, "a whole cluster", func() bool {
		status = adminwire.Status{}
		require.NoError(t, json.Unmarshal([]byte(o.millrace(t, "cluster status -o json")), &status))
		return len(status.Nodes) == n && status.WithoutLeader == 0 && status.UnderReplicated == 0
	})
	for _, node := range status.Nodes {
		require.True(t, node.Up, node.Peer)
	}
	return status
}

// nodePods prints a JSONPath expression for each pod of the nodes, on a line of its own.
func nodePods(t *testing.T, fields string) string {
	return run(t, "kubectl", "get", "pods", "-l", "app.kubernetes.io/name=millrace", "-o", `jsonpath={range .items[*]}`+fields+`{"\n"}{end}`)
}

// processes changes if a node restarts.
func processes(t *testing.T) string {
	return nodePods(t, "{.status.containerStatuses[0].containerID}")
}

// logStartTimes logs how long each node took from the start of its container to being ready.
func logStartTimes(t *testing.T) {
	const fields = `{.metadata.name} {.status.containerStatuses[0].state.running.startedAt} {.status.conditions[?(@.type=="Ready")].lastTransitionTime}`
	for line := range strings.Lines(nodePods(t, fields)) {
		pod := strings.Fields(line)
		require.Len(t, pod, 3)
		started, err := time.Parse(time.RFC3339, pod[1])
		require.NoError(t, err)
		ready, err := time.Parse(time.RFC3339, pod[2])
		require.NoError(t, err)
		t.Logf("%s was ready %s after its start", pod[0], ready.Sub(started))
	}
}

// describe logs what is needed to understand a failure.
func (o *operator) describe(t *testing.T) {
	out, err := o.try(t, `set +e
		kubectl get pods,pvc -o wide
		kubectl get events --field-selector type=Warning --sort-by=.lastTimestamp | tail -n 30
		for pod in $(kubectl get pods -o name); do kubectl logs --prefix --all-containers --ignore-errors --tail=40 $pod; done`)
	t.Log(out, err)
}
