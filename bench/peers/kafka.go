package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/bench/peers/peer"
)

func (r *run) kafkaJars() string { return filepath.Join(r.tools, ".kafka", "kafka") }

// javaVersions returns the versions of Kafka and Java, or an error if one is not installed.
func javaVersions(jars string) ([]string, error) {
	prefix := filepath.Join(jars, "kafka-clients-")
	found, err := filepath.Glob(prefix + "*.jar")
	if err != nil || len(found) == 0 {
		return nil, fmt.Errorf("%s does not have Apache Kafka: run .ci/tools bench", jars)
	}
	text, err := exec.Command("java", "--version").Output()
	if err != nil {
		return nil, fmt.Errorf("%w: run .ci/tools bench", err)
	}
	kafka := strings.TrimSuffix(strings.TrimPrefix(found[0], prefix), ".jar")
	return []string{"Kafka " + kafka, "Java " + string(regexp.MustCompile(`\d[\d.]*`).Find(text))}, nil
}

// javaArgs puts the tuning options of Kafka's start scripts before args.
func javaArgs(jars string, args ...string) []string {
	return append([]string{"-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20", "-XX:InitiatingHeapOccupancyPercent=35", "-cp", filepath.Join(jars, "*")}, args...)
}

func runJava(ctx context.Context, jars string, args ...string) (string, error) {
	text, err := exec.CommandContext(ctx, "java", javaArgs(jars, args...)...).CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("java %s: %w: %.2000s", strings.Join(args, " "), err, text)
	}
	return string(text), nil
}

// kafkaSettings are the same on every node.
var kafkaSettings = []string{
	"controller.listener.names=CONTROLLER",
	"inter.broker.listener.name=NODES",
	"ssl.keystore.type=PEM",
	"ssl.truststore.type=PEM",
	"ssl.cipher.suites=TLS_AES_128_GCM_SHA256", // Go's choice, and cheaper than Java's
	// The kernel sizes the socket buffers, as it does for millrace.
	"socket.send.buffer.bytes=-1",
	"socket.receive.buffer.bytes=-1",
	"replica.socket.receive.buffer.bytes=-1",
	// Groups and transactions are measured only on one node.
	"transaction.state.log.replication.factor=1",
	"transaction.state.log.min.isr=1",
	"offsets.topic.replication.factor=1",
	"offsets.topic.num.partitions=1",
	// These shorten the waits between turns.
	"auto.create.topics.enable=false",
	"log.segment.delete.delay.ms=50",
	"log.initial.task.delay.ms=100",
	"group.initial.rebalance.delay.ms=0",
	"replica.fetch.backoff.ms=50",
}

// kafkaSecurity returns the settings of the listeners. Clients without TLS share the listener of the nodes.
func kafkaSecurity(secure bool) []string {
	if !secure {
		return []string{"listener.security.protocol.map=NODES:PLAINTEXT,TLS:SSL,CONTROLLER:PLAINTEXT"}
	}
	return []string{
		"listener.security.protocol.map=NODES:SSL,TLS:SASL_SSL,CONTROLLER:SSL",
		"sasl.enabled.mechanisms=SCRAM-SHA-256",
		"listener.name.tls.scram-sha-256.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required;",
	}
}

// startApacheKafka starts Kafka with its default heap. The first node is also the controller.
func (r *run) startApacheKafka(ctx context.Context, w workload) (*server, error) {
	nodes := w.nodes
	jars := r.kafkaJars()
	versions, err := javaVersions(jars)
	if err != nil {
		return nil, err
	}
	return startServer(ctx, r.dir, func(ctx context.Context, s *server) error {
		s.versions = versions
		addrs, err := peer.FreeAddrs(1 + 2*nodes)
		if err != nil {
			return err
		}
		controller := addrs[0]
		s.kafkaTLS.tls = r.cert.client
		if w.secure {
			s.kafka.tls = r.cert.client
			s.kafkaTLS.password = r.password
		}
		for i := range nodes {
			s.kafka.addr = addrs[1+2*i]
			s.kafkaTLS.addr = addrs[2+2*i]
			name, roles := fmt.Sprint("kafka", i), "broker"
			listeners := "NODES://" + s.kafka.addr + ",TLS://" + s.kafkaTLS.addr
			if i == 0 {
				roles += ",controller"
				listeners += ",CONTROLLER://" + controller
			}
			settings := slices.Concat(kafkaSettings, kafkaSecurity(w.secure), []string{
				fmt.Sprint("node.id=", i),
				"process.roles=" + roles,
				"listeners=" + listeners,
				"controller.quorum.voters=0@" + controller,
				"log.dirs=" + filepath.Join(s.dir, name, "data"),
				"ssl.keystore.location=" + r.cert.file,
				"ssl.truststore.location=" + r.cert.file,
				fmt.Sprint("min.insync.replicas=", nodes/2+1),
			})
			if err := s.launchKafka(ctx, jars, name, settings); err != nil {
				return err
			}
		}
		return s.awaitKafka(ctx)
	})
}

func (s *server) launchKafka(ctx context.Context, jars, name string, settings []string) error {
	file := filepath.Join(s.dir, name+".properties")
	if err := os.WriteFile(file, []byte(strings.Join(settings, "\n")), 0o600); err != nil {
		return err
	}
	format := []string{"-XX:TieredStopAtLevel=1", "kafka.tools.StorageTool", "format", "-t", "AAAAAAAAAAAAAAAAAAAABw", "-c", file}
	if s.secure() {
		format = append(format, "--add-scram", fmt.Sprintf("SCRAM-SHA-256=[name=%s,password=%s]", user, s.kafkaTLS.password))
	}
	if _, err := runJava(ctx, jars, format...); err != nil {
		return err
	}
	// threadTimes would miss the time of a compiler thread that has ended.
	pid, err := s.launch(name, "java", javaArgs(jars, "-Xms1g", "-Xmx1g", "-XX:-UseDynamicNumberOfCompilerThreads", "kafka.Kafka", file)...)
	if err == nil {
		s.brokers = append(s.brokers, pid)
	}
	return err
}

func (s *server) awaitKafka(ctx context.Context) error {
	c, err := franz{endpoint: s.kafka}.open()
	if err != nil {
		return err
	}
	defer c.Close()
	return s.retry(ctx, func() error {
		metadata, err := kmsg.NewPtrMetadataRequest().RequestWith(ctx, c)
		if err == nil && len(metadata.Brokers) < s.nodes() {
			return fmt.Errorf("%d of Kafka's %d nodes are ready", len(metadata.Brokers), s.nodes())
		}
		return err
	})
}
