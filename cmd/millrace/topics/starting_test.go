//go:build !skiplong

package topics

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol"
)

func TestCreateWaitsWhilePartitionsKeepStarting(t *testing.T) {
	for name, test := range map[string]struct {
		failed []int // in each description; the last is the result
		notice string
	}{
		"all at once":      {[]int{0}, ""},
		"slowly":           {[]int{9, 9, 9, 9, 9, 5, 5, 5, 5, 5, 0}, "waiting for 5 more partitions to start"},
		"one stays failed": {[]int{1, 1, 1, 1, 1, 1}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			left := test.failed
			describe := func() (info protocol.TopicInfo, err error) {
				info.Partitions, left = slices.Repeat([]protocol.PartitionInfo{{State: protocol.PartitionFailed}}, left[0]), left[1:]
				return info, nil
			}
			first, _ := describe()
			var stderr strings.Builder
			info := awaitStart(&cli.Call{World: cli.World{Stderr: &stderr}}, first, describe)
			require.Empty(t, left)
			require.Equal(t, test.failed[len(test.failed)-1], failedIn(info))
			require.Contains(t, stderr.String(), test.notice)
		})
	}
}
