//go:build clients

package oracle

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

// TestJavaSoftware runs Kafka's own software on three nodes with TLS and SCRAM.
func TestJavaSoftware(t *testing.T) {
	t.Parallel()
	j := findJDK(t, "kafka").withPrograms(t)
	c := startCluster(t)
	t.Run("clients", func(t *testing.T) { succeed(t, j.command("Clients", writeFile(t, c.properties("")))) })
	t.Run("consumer protocol", func(t *testing.T) { testConsumerProtocol(t, j, c) })
	t.Run("streams", func(t *testing.T) { testStreams(t, j, c) })
	t.Run("streams exactly once", func(t *testing.T) { testExactlyOnce(t, j, c) })
	t.Run("connect", func(t *testing.T) { testConnect(t, j, c) })
	t.Run("share group", func(t *testing.T) { testShareGroup(t, j, c) })
}

// testStreams runs an application twice, each time with an empty state directory. The counts can continue only if
// it restores its store from the changelog topic.
func testStreams(t *testing.T, j jdk, c *cluster) {
	const partitions, records = 2, 210
	gateway := c.login(t, "admin", adminPassword)
	createTopic(t, gateway, "words", partitions)
	createTopic(t, gateway, "counts", partitions)
	client := gateway.client(t, kgo.ConsumeTopics("counts"))
	sent, counts := map[string]int{}, map[string]int{}
	for _, words := range []int32{7, 5} { // different, so that repeated input would show
		var input []*kgo.Record
		for i := range int32(records) {
			word := fmt.Sprint("word", i%words)
			sent[word]++
			input = append(input, &kgo.Record{Topic: "words", Partition: i % partitions, Value: []byte(word)})
		}
		send(t, client, input...)
		app := j.start(t, "Count", writeFile(t, c.properties(""),
			"application.id=count",
			"state.dir="+t.TempDir(),
			"statestore.cache.max.bytes=0",        // publish every count
			"main.consumer.group.instance.id=one", // do not wait for the session of the first run to expire
		), "words", "counts")
		left := records
		consume(t, client, func(r *kgo.Record) bool {
			counts[string(r.Key)]++
			require.Equal(t, strconv.Itoa(counts[string(r.Key)]), string(r.Value), "the count of %s", r.Key)
			left--
			return left == 0
		})
		require.Equal(t, sent, counts)
		terminate(t, app)
	}
}

// testExactlyOnce kills an application whose open transaction has counts in its output and its changelog.
func testExactlyOnce(t *testing.T, j jdk, c *cluster) {
	const partitions, records, words, hangsAfter = 2, 210, 7, 100
	gateway := c.login(t, "admin", adminPassword)
	createTopic(t, gateway, "exact-words", partitions)
	createTopic(t, gateway, "exact-counts", partitions)
	publish := func(from, to int32) {
		var input []*kgo.Record
		for i := from; i < to; i++ {
			input = append(input, &kgo.Record{Topic: "exact-words", Partition: i % partitions, Value: fmt.Append(nil, "word", i%words)})
		}
		send(t, gateway.client(t), input...)
	}
	committed, counts := gateway.client(t, kgo.ConsumeTopics("exact-counts"), kgo.FetchIsolationLevel(kgo.ReadCommitted())), map[string]int{}
	requireCounts := func(left int) {
		consume(t, committed, func(r *kgo.Record) bool {
			counts[string(r.Key)]++
			require.Equal(t, strconv.Itoa(counts[string(r.Key)]), string(r.Value), "the count of %s", r.Key)
			left--
			return left == 0
		})
	}
	config := writeFile(t, c.properties(""),
		"application.id=exact",
		"processing.guarantee=exactly_once_v2",
		"state.dir="+t.TempDir(), // it holds the transactional ID, with which the second run fences the first
		"statestore.cache.max.bytes=0",
		"main.consumer.group.instance.id=one",
		"producer.transaction.timeout.ms=600000", // a slow machine must not abort transactions
	)

	app := j.start(t, "Count", config, "exact-words", "exact-counts", strconv.Itoa(hangsAfter))
	publish(0, hangsAfter/2)
	requireCounts(hangsAfter / 2)
	publish(hangsAfter/2, records)
	left := hangsAfter
	consume(t, gateway.client(t, kgo.ConsumeTopics("exact-counts")), func(*kgo.Record) bool {
		left--
		return left == 0
	})
	app.Signal(t, syscall.SIGKILL)
	app.Wait(t)

	app = j.start(t, "Count", config, "exact-words", "exact-counts")
	requireCounts(records - hangsAfter/2)
	terminate(t, app)
	for word, n := range counts {
		require.Equal(t, records/words, n, word)
	}
	for partition := range int32(partitions) {
		send(t, gateway.client(t), &kgo.Record{Topic: "exact-counts", Partition: partition, Value: []byte("end")})
		consume(t, committed, func(r *kgo.Record) bool {
			require.Equal(t, "end", string(r.Value), "%s was counted too often", r.Key)
			return true
		})
	}
}

// testConnect copies a file through a topic. The second worker has only Connect's topics and the sink's group to
// learn the connectors and their offsets from.
func testConnect(t *testing.T, j jdk, c *cluster) {
	rest := "http://" + system.FreeAddrs(t, loopback, 1)[0]
	config := writeFile(t, c.properties(""), c.properties("producer."), c.properties("consumer."), connectSettings("connect", rest))
	input, output := writeFile(t, "one", "two"), writeFile(t, "copied:")

	worker := j.start(t, connectWorker, config)
	for name, settings := range map[string]string{
		"source": fmt.Sprintf(`{"connector.class": "LineSource", "file": %q}`, input),
		"sink":   fmt.Sprintf(`{"connector.class": "LineSink", "file": %q, "topics": "lines"}`, output),
	} {
		awaitFrom(t, worker, "the "+name, func() bool { return put(t, rest+"/connectors/"+name+"/config", settings) })
	}
	awaitFrom(t, worker, "the first lines", func() bool { return strings.Contains(readFile(t, output), "two") })
	terminate(t, worker)

	require.NoError(t, os.Rename(writeFile(t, "one", "two", "three"), input))
	worker = j.start(t, connectWorker, config)
	awaitFrom(t, worker, "the new line", func() bool { return strings.Contains(readFile(t, output), "three") })
	require.Equal(t, "copied:\none\ntwo\nthree\n", readFile(t, output))
}

const connectWorker = "org.apache.kafka.connect.cli.ConnectDistributed"

func connectSettings(group, listener string) string {
	return strings.Join([]string{
		"group.id=" + group,
		"listeners=" + listener,
		"plugin.discovery=service_load",
		"key.converter=org.apache.kafka.connect.storage.StringConverter",
		"value.converter=org.apache.kafka.connect.storage.StringConverter",
		"config.storage.topic=connect-configs",
		"offset.storage.topic=connect-offsets",
		"status.storage.topic=connect-status",
	}, "\n")
}

// put reports whether a worker accepts a request, which it does not while it starts or rebalances.
func put(t *testing.T, url, body string) bool {
	request, err := http.NewRequestWithContext(patient(t), http.MethodPut, url, strings.NewReader(body))
	require.NoError(t, err)
	request.Header.Set("Content-Type", "application/json")
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return false
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	require.NoError(t, err)
	require.NotEqual(t, http.StatusBadRequest, response.StatusCode, "%s", text)
	return response.StatusCode < http.StatusMultipleChoices
}

// terminate lets a JVM run its shutdown hooks.
func terminate(t *testing.T, p *system.Process) {
	p.Signal(t, syscall.SIGTERM)
	p.Wait(t)
}
