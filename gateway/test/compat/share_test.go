//go:build compat

package compat_test

import (
	"context"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

const shareGroup = "workers"

// share joins the share group, which must get exactly the values in want, and accepts them.
func (c clients) share(want []string) {
	ctx, cancel := context.WithTimeout(c.t.Context(), system.Patience)
	defer cancel()
	member := c.kafka(kgo.ShareGroup(shareGroup), kgo.ConsumeTopics(topic), kgo.FetchMaxWait(100*time.Millisecond))
	defer member.Close()
	var got []string
	for len(got) < len(want) && ctx.Err() == nil {
		member.PollFetches(ctx).EachRecord(func(r *kgo.Record) { got = append(got, string(r.Value)) })
		member.MarkAcks(kgo.AckAccept)
	}
	require.ElementsMatch(c.t, want, got, "share group")
	require.NoError(c.t, member.FlushAcks(ctx))
}

func (c clients) configureShareGroup(name, value string) {
	request := &kmsg.IncrementalAlterConfigsRequest{Resources: []kmsg.IncrementalAlterConfigsRequestResource{{
		ResourceType: kmsg.ConfigResourceTypeGroupConfig,
		ResourceName: shareGroup,
		Configs:      []kmsg.IncrementalAlterConfigsRequestResourceConfig{{Name: name, Value: &value}},
	}}}
	response, err := request.RequestWith(c.t.Context(), c.producer)
	require.NoError(c.t, err)
	require.NoError(c.t, kerr.ErrorForCode(response.Resources[0].ErrorCode))
}

func (c clients) shareGroupConfigs() map[string]string {
	request := &kmsg.DescribeConfigsRequest{Resources: []kmsg.DescribeConfigsRequestResource{{
		ResourceType: kmsg.ConfigResourceTypeGroupConfig,
		ResourceName: shareGroup,
	}}}
	response, err := request.RequestWith(c.t.Context(), c.producer)
	require.NoError(c.t, err)
	require.NoError(c.t, kerr.ErrorForCode(response.Resources[0].ErrorCode))
	configs := map[string]string{}
	for _, config := range response.Resources[0].Configs {
		configs[config.Name] = *config.Value
	}
	return configs
}
