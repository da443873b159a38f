package main

import (
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv"
)

// neglects lets more time pass than any default retention, and reads the advice of health.
func (u *user) neglects() {
	u.Helper()
	u.broker.Advance(30 * 24 * time.Hour)
	u.try("health")
}

// hasFreed requires that a topic soon has no messages.
func (u *user) hasFreed(topic string) {
	u.Helper()
	testenv.Sleep(30 * time.Second)
	require.Empty(u, u.run("consume "+topic+" --from start --to end -q"))
}

var holdAdvice = []adviceCase{
	{"run its workers, or discard its jobs with", func(u *user) {
		for _, command := range []string{"queues purge", "queues rm"} {
			u.run("queues create t 'my q' --if-missing", "produce t job")
			u.neglects()
			u.confirms(command)
			u.hasFreed("t")
		}
	}},
	{"redrive its letters, or discard them with", func(u *user) {
		u.run("produce t job", "queues create t q")
		u.kills("t", "q", 1)
		u.neglects()
		u.run(u.finds(`millrace (queues purge t.dlq [^;]+)`) + " --yes")
		u.hasFreed("t.dlq")
	}},
}
