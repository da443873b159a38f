//go:build !skiplong

package benchmark

import (
	"flag"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/bench"
)

func TestBenchLimitsTheDefaultBatch(t *testing.T) {
	for args, want := range map[string]int{"-n 1M": 100, "-n 25 --clients 10": 3, "-n 10": 1, "-n 1M --size 2MiB": 1, "-n 1M --size 100KiB": 40, "-n 1000 --clients 1 --batch 5000": 1000} {
		f := &benchFlags{shape: bench.Shape{Messages: 1_000_000, Clients: 10, Batch: 100}}
		fs := flag.NewFlagSet("", flag.ContinueOnError)
		f.register(fs)
		f.registerLoad(fs)
		require.NoError(t, fs.Parse(strings.Fields(args)))
		require.NoError(t, f.complete(), args)
		require.Equal(t, want, f.shape.Batch, args)
	}
}
