package client

import "github.com/millrace-mq/millrace/protocol"

// SetPartitions gives a topic's number of partitions to p as a response to OPEN would.
func SetPartitions(p *Producer, name string, partitions uint32) {
	t, _ := p.topic(name)
	t.setMetadata(&protocol.OpenReply{Partitions: partitions})
}
