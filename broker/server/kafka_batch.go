package server

import (
	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkabatch"
)

// keepsKafka reports whether a topic may store the batches of Kafka producers unchanged. Such a batch keeps the
// producer's timestamps and compression, so it does not suit a topic that sets its own timestamps or compresses with
// DEFLATE.
func keepsKafka(topic *broker.Settings) bool {
	return !topic.ConvertKafka && !topic.LogAppendTime && !topic.Compress
}

// startsWithKafkaFrame reports whether the first frame of a run holds a Kafka batch. The run need not be verified, but
// must have at least protocol.MinFrame bytes.
func startsWithKafkaFrame(run []byte) bool {
	return protocol.HeaderOf(run).KeySize() == 0 && protocol.Frame(run).Kafka()
}

// checkKafkaRun verifies a publish that contains an unchanged Kafka batch, and refuses it if the topic does not store
// such batches, or no compressed ones. After a refusal, the gateway converts the batch and sends it again.
func (c *conn) checkKafkaRun(run []byte, maxMessage uint32, topic *broker.Settings) (protocol.Run, error) {
	if !keepsKafka(topic) {
		return protocol.Run{}, &protocol.Error{Code: protocol.Unsupported, Detail: "the topic does not store Kafka's batches unchanged"}
	}
	check := protocol.CheckKafkaRun
	if c.gatewayPipe() != nil { // that gateway has just verified the batch's CRC, and leaves the frame's checksum to the node
		check = protocol.SealKafkaRun
	}
	checked, err := check(run, maxMessage)
	if err != nil {
		return checked, err
	}
	compressed := kafkabatch.Batch(protocol.Frame(run).KafkaBatch()).Codec() != kafkabatch.None
	if compressed && !keepsLZ4(topic) {
		return protocol.Run{}, &protocol.Error{Code: protocol.Unsupported, Setting: "compression", Detail: "the topic does not store compressed batches"}
	}
	return checked, nil
}

// sealForLeader gives a Kafka frame from a gateway in this process its checksum, before the run goes to another node.
func (c *conn) sealForLeader(run []byte) {
	if c.gatewayPipe() != nil && startsWithKafkaFrame(run) {
		protocol.Frame(run).Seal()
	}
}

// countsCompressed reports whether the flag rpc.RunConverted is honored for a run, so that its messages may exceed
// max_message_bytes once decompressed. The broker cannot verify the flag, so it ignores it where no gateway or redrive
// needs it: for a Kafka frame, which shows its own compressed size, and for a topic without compression.
func countsCompressed(run []byte, topic *broker.Settings) bool {
	return !startsWithKafkaFrame(run) && (topic.Compress || keepsLZ4(topic))
}
