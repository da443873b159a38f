package server

import "github.com/millrace-mq/millrace/protocol"

// This file limits the resources of each connection and of all connections together.

// Limits for all connections of a server together. They apply only if the process has no memory limit.
const (
	defaultAllHandles       = 1 << 18
	defaultAllSubscriptions = 1 << 17
)

// checkQuota refuses one more resource if the connection's count, held, has reached the limit each, or the total, all, has
// reached the limit most. Concurrent callers may each exceed most by one.
//
// Errors: protocol.Quota.
func checkQuota(what string, held, each int, all, most int64) error {
	if held >= each {
		return &protocol.Error{Code: protocol.Quota, Detail: what + " of the connection", Actual: uint64(each) + 1, Limit: uint64(each), Setting: "limits." + what}
	}
	if all >= most {
		return &protocol.Error{Code: protocol.Quota, Detail: what + " of all connections", Actual: uint64(most) + 1, Limit: uint64(most), Setting: "all_" + what,
			Hint: "connect fewer clients to this node, or use fewer partitions"}
	}
	return nil
}
