//go:build !skiplong

package cluster

// RemovesByAge reports what retention, TTL and idle queues ask the clock before they remove anything.
func (n *Node) RemovesByAge() bool { return !n.clock.Unconfirmed() }
