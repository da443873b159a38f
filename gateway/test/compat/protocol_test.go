//go:build compat

package compat_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

// failOverToRelease joins through today's gateway with a client that prefers the consumer protocol, and kills that
// gateway. The client must have chosen a protocol that the released gateway beside it can continue.
func failOverToRelease(t *testing.T, old, current programs, broker string) {
	addrs := system.FreeAddrs(t, "127.0.0.1", 2)
	serve := func(binary, addr string) *system.Server {
		return start(t, binary, "--addr", broker, "--kafka", addr, "--kafka-advertise", addr, "--kafka-gateways", strings.Join(addrs, ","))
	}
	serve(old.gateway, addrs[0])
	todays := serve(current.gateway, addrs[1])
	c := clients{t: t, addr: addrs[0]}
	admin := kadm.NewClient(c.kafka())
	defer admin.Close()
	ctx, cancel := context.WithTimeout(t.Context(), system.Patience)
	defer cancel()
	var group string
	tried := 0
	system.Await(t, "a group of today's gateway", func() bool {
		tried++
		group = fmt.Sprint("choosing", tried)
		found := admin.FindGroupCoordinators(ctx, group)[group]
		return fmt.Sprint(found.Host, ":", found.Port) == addrs[1]
	})
	member := c.kafka(kgo.ConsumerGroup(group), kgo.ConsumeTopics(topic), kgo.ServerSideBalancer(), kgo.HeartbeatInterval(100*time.Millisecond))
	defer member.Close()
	var records []*kgo.Record
	for len(records) == 0 && ctx.Err() == nil { // a poll may return only an error, after which the client continues
		records = member.PollRecords(ctx, 1).Records()
	}
	require.NotEmpty(t, records)
	todays.Kill()
	system.Await(t, "a commit through the released gateway", func() bool { return member.CommitRecords(ctx, records...) == nil })
}
