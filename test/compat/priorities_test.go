package compat

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/test/testenv"
)

// requirePriorities checks what priorities_round in make-data.sh stored.
func requirePriorities(t *testing.T, dir string) {
	c := testenv.Start(t, brokertest.Options{Dir: filepath.Join(dir, "data")}).Client()
	const rest = "high-0#1 high-1#1 normal-0#1 normal-1#1 low-0#1 low-1#1 background-0#1 background-1#1"
	require.Equal(t, strings.Fields(rest), workOn(t, c, "ranked", "started", 9))
	require.Equal(t, strings.Fields("critical-0#1 critical-1#1 "+rest), workOn(t, c, "ranked", "waiting", 11))
}

func TestStoredPrioritiesOpenWhole(t *testing.T) {
	eachArchive(t, "0.5.0", "priorities", requirePriorities)
	testenv.Run(t, func(t *testing.T) {
		dir := unpack(t, "priorities")
		afterStop(t, dir)
		requirePriorities(t, dir)
	})
}
