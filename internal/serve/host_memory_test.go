package serve

import (
	"runtime/debug"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/internal/base/memlimit"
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
	for limit, warns := range map[int64]bool{192 << 20: true, 384 << 20: false, memlimit.None: false} {
		s := summary{config: &config.Config{}, host: hostFacts{memoryLimit: limit}, addr: "127.0.0.1:1"}
		s.config.Limits.InflightBytes = 256 << 20
		require.Equal(t, warns, strings.Contains(strings.Join(s.warnings(), "\n"), "limits.inflight_bytes"), limit)
	}
}
