package kafka

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/test/testenv"
)

func partitionsOfTopics(limit int32, names ...string) *kmsg.DescribeTopicPartitionsRequest {
	q := &kmsg.DescribeTopicPartitionsRequest{ResponsePartitionLimit: limit}
	for _, name := range names {
		q.Topics = append(q.Topics, kmsg.DescribeTopicPartitionsRequestTopic{Topic: name})
	}
	return q
}

// pages follows the cursors, and returns the partitions and errors of each response.
func (s *socket) pages(q *kmsg.DescribeTopicPartitionsRequest) (pages []string) {
	for {
		r := s.ask(q).(*kmsg.DescribeTopicPartitionsResponse)
		var items []string
		for _, topic := range r.Topics {
			if topic.ErrorCode != 0 {
				items = append(items, *topic.Topic+":"+kerr.TypedErrorForCode(topic.ErrorCode).Message)
			}
			for _, p := range topic.Partitions {
				items = append(items, fmt.Sprint(*topic.Topic, p.Partition))
			}
		}
		pages = append(pages, strings.Join(items, " "))
		if r.NextCursor == nil {
			return pages
		}
		q.Cursor = &kmsg.DescribeTopicPartitionsRequestCursor{Topic: r.NextCursor.Topic, Partition: r.NextCursor.Partition}
	}
}

func TestDescribeTopicPartitionsHasPages(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("c", 1)
		e.createTopic("a", 3)
		s := e.socket()
		require.Equal(t, []string{"a0 a1", "a2 b:UNKNOWN_TOPIC_OR_PARTITION c0"}, s.pages(partitionsOfTopics(2, "c", "b", "a", "c")))
		require.Equal(t, []string{"a0 a1 a2", "c0"}, s.pages(partitionsOfTopics(3)))
		require.Equal(t, []string{"a0", "a1", "a2", "c0"}, s.pages(partitionsOfTopics(0)))

		for _, cursor := range []kmsg.DescribeTopicPartitionsRequestCursor{{Topic: "c"}, {Topic: "a", Partition: -1}} {
			q := partitionsOfTopics(5, "a")
			q.Cursor = &cursor
			require.Equal(t, []string{"a:INVALID_REQUEST"}, s.pages(q))
		}
	})
}

func TestDescribeTopicPartitionsShowsOnlyTheUsersTopics(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startGuarded(t, false)
		e.createTopic("secret", 1)
		ann := e.franz(withSCRAM("ann", annsPassword))
		all, err := partitionsOfTopics(3).RequestWith(t.Context(), ann)
		require.NoError(t, err)
		require.Len(t, all.Topics, 1)
		require.Nil(t, all.NextCursor)
		require.NotZero(t, all.Topics[0].AuthorizedOperations&(1<<kmsg.ACLOperationRead))
		require.Zero(t, all.Topics[0].AuthorizedOperations&(1<<kmsg.ACLOperationDelete))

		named, err := partitionsOfTopics(3, "secret", "missing").RequestWith(t.Context(), ann)
		require.NoError(t, err)
		require.Len(t, named.Topics, 2)
		for _, topic := range named.Topics {
			require.Equal(t, kerr.TopicAuthorizationFailed.Code, topic.ErrorCode)
			require.Zero(t, topic.TopicID)
		}
	})
}

func TestDescribeClusterReportsAStoppedGatewayAsFenced(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startCluster(t, 2)
		e.gateways[1].kill()
		testenv.Sleep(time.Minute)
		s, q := e.socket(), &kmsg.DescribeClusterRequest{Version: 2, EndpointType: 1}
		require.Len(t, s.ask(q).(*kmsg.DescribeClusterResponse).Brokers, 1)
		q.IncludeFencedBrokers = true
		brokers := s.ask(q).(*kmsg.DescribeClusterResponse).Brokers
		require.Len(t, brokers, 2)
		require.False(t, brokers[0].IsFenced)
		require.True(t, brokers[1].IsFenced)
	})
}

func TestTheManualListsEveryMissingAPI(t *testing.T) {
	page, err := os.ReadFile("../../../docs/applications/kafka.md")
	require.NoError(t, err)
	_, section, found := strings.Cut(string(page), "\n## Missing APIs\n")
	require.True(t, found)
	section, _, _ = strings.Cut(section, "\n## ")
	var listed, missing []string
	for _, match := range regexp.MustCompile("`(\\w+)`").FindAllStringSubmatch(section, -1) {
		listed = append(listed, strings.ToLower(match[1]))
	}
	for key := range int16(kmsg.MaxKey + 1) {
		served := slices.ContainsFunc(apis(), func(a api) bool { return a.key == key })
		if served || kmsg.RequestForKey(key) == nil {
			continue
		}
		name := kmsg.NameForKey(key)
		if key == kmsg.AlterPartitionAssignments.Int16() {
			name = "AlterPartitionReassignments" // Kafka's name
		}
		missing = append(missing, strings.ToLower(name))
	}
	require.ElementsMatch(t, missing, listed)
}
