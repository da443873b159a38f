package service

// RestrictReaders lets the partitions tell restricted queues and groups from others. It is for a server with authentication.
func (s *Service) RestrictReaders() {
	s.Broker.Runtime().Restricted.Follow(s.Guard.Table)
}
