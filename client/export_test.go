package client

import (
	"runtime"

	"github.com/millrace-mq/millrace/protocol"
)

// ResolveTwice gives a topic's number of partitions to p as two connections would. The first is held up at its first
// waiting message for the last partition, until resume is called.
func ResolveTwice(p *Producer, name string, partitions uint32) (resume func()) {
	t, _ := p.topic(name)
	reply, last, first := &protocol.OpenReply{Partitions: partitions}, t.pipeline(partitions-1), make(chan struct{})
	last.mu.Lock()
	go func() {
		defer close(first)
		t.setMetadata(reply)
	}()
	for taken := false; !taken; runtime.Gosched() {
		t.mu.Lock()
		taken = len(t.waiting) == 0
		t.mu.Unlock()
	}
	t.setMetadata(reply)
	return func() {
		last.mu.Unlock()
		<-first
	}
}
