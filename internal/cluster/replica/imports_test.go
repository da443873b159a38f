package replica

import (
	"go/build"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// imports adds to seen everything that a package of this module imports, directly or through others of them.
func imports(t *testing.T, dir string, seen map[string]bool) map[string]bool {
	p, err := build.ImportDir(filepath.Join("..", "..", "..", dir), 0)
	require.NoError(t, err)
	for _, name := range p.Imports {
		inner, ours := strings.CutPrefix(name, "github.com/millrace-mq/millrace/")
		if known := seen[name]; !known {
			if seen[name] = true; ours {
				imports(t, inner, seen)
			}
		}
	}
	return seen
}

func TestClientDoesNotLinkRaft(t *testing.T) {
	require.Contains(t, imports(t, "internal/cluster/replica", map[string]bool{}), "go.etcd.io/raft/v3")
	for name := range imports(t, "client", map[string]bool{}) {
		require.NotContains(t, name, "go.etcd.io")
		require.NotContains(t, name, "protobuf")
	}
}
