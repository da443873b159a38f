package serve

import (
	"runtime/debug"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/internal/memlimit"
)

func TestMemoryLimitIsThreeQuartersUnlessGOMEMLIMITIsSet(t *testing.T) {
	host := fstest.MapFS{"proc/meminfo": {Data: []byte("MemTotal:       16777216 kB\n")}}
	before := debug.SetMemoryLimit(-1)
	limit, restore := limitMemory("", host)
	require.Equal(t, int64(12<<30), limit)
	require.Equal(t, limit, debug.SetMemoryLimit(-1))
	restore()
	require.Equal(t, before, debug.SetMemoryLimit(-1))

	limit, restore = limitMemory("off", host)
	defer restore()
	require.Equal(t, before, limit)
}

func TestMemoryLimitBelowTheInflightBudgetWarns(t *testing.T) {
	cfg, err := config.Load(config.Sources{Flags: map[string]string{"limits.inflight_bytes": "256MiB"}})
	require.NoError(t, err)
	for limit, warns := range map[int64]bool{192 << 20: true, 384 << 20: false, memlimit.None: false} {
		s := summary{config: cfg, host: hostFacts{memoryLimit: limit}, addr: "127.0.0.1:1"}
		require.Equal(t, warns, strings.Contains(strings.Join(s.warnings(), "\n"), "limits.inflight_bytes"), limit)
	}
}

func TestTheDefaultInflightBudgetFollowsTheMemoryLimit(t *testing.T) {
	cfg, err := config.Load(config.Sources{})
	require.NoError(t, err)
	for limit, want := range map[int64]int64{24 << 20: 16 << 20, 192 << 20: 48 << 20, memlimit.None: 256 << 20} {
		require.Equal(t, want, inflightBytes(cfg, limit))
	}
}
