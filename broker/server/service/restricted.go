package service

import "github.com/millrace-mq/millrace/broker/partition"

// RestrictReaders lets the partitions tell restricted queues and groups from others. It is for a server with authentication.
func (s *Service) RestrictReaders() {
	partition.RuntimeOf(s.Broker).Restricted.Follow(s.Guard.Table)
}
