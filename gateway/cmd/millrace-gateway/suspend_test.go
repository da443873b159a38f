package main

import (
	"bufio"
	"encoding/binary"
	"io"
	"net"
	"net/http"
	"net/url"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/internal/platform"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

func TestResumedGatewayRefusesRemovalsThatWaitedInItsSockets(t *testing.T) {
	t.Parallel()
	broker := startBroker(t)
	g := launch(t, system.Gateway(t), "--addr", broker.Client, "--kafka", anyPort, "--sqs", anyPort)
	g.Ready(t)
	millrace(t, "topics", "create", "t", "--addr", broker.Client)
	g.Signal(t, syscall.SIGSTOP)
	<-time.After(platform.PauseRecovery)

	dial := func(addr string) net.Conn {
		c, err := net.Dial("tcp", addr)
		require.NoError(t, err)
		t.Cleanup(func() { c.Close() })
		return c
	}
	kafka := dial(g.Kafka)
	_, err := kafka.Write(kmsg.NewRequestFormatter(kmsg.FormatterClientID("late")).AppendRequest(nil, &kmsg.DeleteTopicsRequest{Version: 1, TopicNames: []string{"t"}}, 1))
	require.NoError(t, err)
	commit := kmsg.OffsetCommitRequest{Version: 2, Group: "g", Generation: -1,
		Topics: []kmsg.OffsetCommitRequestTopic{{Topic: "t", Partitions: []kmsg.OffsetCommitRequestTopicPartition{{}}}}}
	_, err = kafka.Write(kmsg.NewRequestFormatter(kmsg.FormatterClientID("late")).AppendRequest(nil, &commit, 2))
	require.NoError(t, err)
	sqs := map[string]net.Conn{"DeleteQueue": dial(g.SQS), "PurgeQueue": dial(g.SQS), "SetQueueAttributes": dial(g.SQS)}
	for action, c := range sqs {
		form := url.Values{"Action": {action}, "QueueUrl": {"http://" + g.SQS + "/000000000000/t"}}
		r, err := http.NewRequest(http.MethodPost, "http://"+g.SQS, strings.NewReader(form.Encode()))
		require.NoError(t, err)
		r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
		require.NoError(t, r.Write(c))
	}
	g.Signal(t, syscall.SIGCONT)

	receive := func(into kmsg.Response) {
		var header struct{ Size, Correlation uint32 }
		require.NoError(t, binary.Read(kafka, binary.BigEndian, &header))
		body, err := io.ReadAll(io.LimitReader(kafka, int64(header.Size-4)))
		require.NoError(t, err)
		require.NoError(t, into.ReadFrom(body))
	}
	deleted := kmsg.DeleteTopicsResponse{Version: 1}
	receive(&deleted)
	require.Equal(t, kerr.NotController.Code, deleted.Topics[0].ErrorCode)
	committed := kmsg.OffsetCommitResponse{Version: 2}
	receive(&committed)
	require.Equal(t, kerr.CoordinatorLoadInProgress.Code, committed.Topics[0].Partitions[0].ErrorCode)
	for action, c := range sqs {
		response, err := http.ReadResponse(bufio.NewReader(c), nil)
		require.NoError(t, err)
		body, err := io.ReadAll(response.Body)
		require.NoError(t, err)
		require.Contains(t, string(body), "resumed from a pause", action)
	}
}
