package deploy

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/releases"
)

// An upgrade that reuses the values of the newest release's chart renders what one with today's defaults does. Helm keeps the
// installed release in memory.
func TestReleasedChartUpgradesWithItsValues(t *testing.T) {
	r := releases.Latest()
	if exec.Command("git", "cat-file", "-e", r.Commit).Run() != nil {
		t.Skip("needs the git history")
	}
	old := filepath.Join(t.TempDir(), "chart.tgz")
	run(t, "git", "-C", "../..", "archive", "--prefix=millrace/", "-o", old, r.Commit+":deploy/helm/millrace")
	t.Setenv("KUBECONFIG", mockKubernetes(t))
	installed := run(t, "helm", "install", "millrace", old, "--dry-run=client", "-o", "json", "--set", "replicas=5")
	dir := files(t, 0, 0o600, map[string]string{"releases": "[" + strings.Replace(installed, "pending-install", "deployed", 1) + "]"})
	t.Setenv("HELM_DRIVER", "memory")
	t.Setenv("HELM_MEMORY_DRIVER_DATA", filepath.Join(dir, "releases"))

	for _, values := range []string{
		"storage.size=50Gi",
		"backup.enabled=true",
		"podLabels.team=shop,gateway.enabled=true,gateway.podLabels.team=shop",
		"tls.peerSecretName=peers,serviceMonitor.enabled=true",
		"gateway.enabled=true,secondSecret=true",
		"gateway.inNodes=true,tls.secretName=nodes,tls.peerMode=plaintext",
		"gateway.enabled=true,gateway.replicas=3,gateway.resources.limits.memory=2Gi,gateway.sqs.enabled=true,gateway.sqs.secretName=keys",
	} {
		upgrade := func(mode string) string {
			_, manifest, _ := strings.Cut(run(t, "helm", "upgrade", "millrace", chart, "--dry-run=client", mode, "--set", values), "MANIFEST:")
			require.Contains(t, manifest, "replicas: 5")
			return manifest
		}
		require.Equal(t, upgrade("--reset-then-reuse-values"), upgrade("--reuse-values"), values)
	}
	require.NotContains(t, run(t, "helm", "template", chart, "-s", "templates/gateway.yaml", "--set", "gateway.enabled=true,gateway.resources.limits=null"), "limits:")
}
