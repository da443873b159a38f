package crash

import (
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

// TestConsumerThatCrashesLosesNothingAndRepeatsWhatItDidNotAck crashes a consumer process with a
// message in its hands, before its effect is durable and behind that.
func TestConsumerThatCrashesLosesNothingAndRepeatsWhatItDidNotAck(t *testing.T) {
	t.Parallel()
	const messages, victim = 30, 7
	for when, duplicates := range map[string]int{"received": 0, "committed": 1} {
		t.Run(when, func(t *testing.T) {
			t.Parallel()
			n := startNode(t, "")
			n.publish(0, messages)
			file := filepath.Join(t.TempDir(), "effects")
			first := employ(t, workerOrder{Addr: n.addr, File: file, Dies: "7", When: when})
			require.Equal(t, faultExit, first.Wait(t), first.Stderr.String())
			before := len(readEffects(t, file))
			require.Equal(t, victim+duplicates, before)

			second := employ(t, workerOrder{Addr: n.addr, File: file})
			n.settles(protocol.QueueCounts{Accepted: messages, Acked: messages})
			second.Signal(t, syscall.SIGTERM)
			require.Zero(t, second.Wait(t), second.Stderr.String())

			results := map[int]int{}
			for i, e := range readEffects(t, file) {
				results[e.id]++
				if i < before {
					require.Equal(t, effect{i, 1}, e)
				}
				if e.id == victim && i >= before {
					require.Equal(t, 2, e.attempt, "the attempt that crashed counts")
				}
			}
			require.Len(t, results, messages, "one result for each message")
			require.Len(t, readEffects(t, file), messages+duplicates, "%v", results)
			require.Equal(t, 1+duplicates, results[victim])
		})
	}
}
