package serve

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestBuildsThatAreNoReleaseShareOneVersion(t *testing.T) {
	require.Equal(t, "v0.3.0", releaseVersion("v0.3.0"))
	for _, module := range []string{"", "(devel)", "v0.0.0-20261227071253-cf56e3e98987", "v0.2.0+dirty"} {
		require.Equal(t, development, releaseVersion(module), module)
	}
	for file, prefix := range map[string]string{"Makefile": "\nVERSION     ?= ", "deploy/helm/millrace/Chart.yaml": "\nversion: "} {
		text, err := os.ReadFile("../../../" + file)
		require.NoError(t, err)
		require.Contains(t, string(text), prefix+development+"\n", file)
	}
	manifest, err := os.ReadFile("../../../client/typescript/package.json")
	require.NoError(t, err)
	require.Contains(t, string(manifest), `"version": "`+development+`"`)
}
