package client

import "github.com/millrace-mq/millrace/protocol"

// NoRetain lets the topic's retention remove the queue's unfinished jobs, without a dead letter unless DeadExpired is set.
// It is for a queue whose old messages have no value, such as updates of a cache. By default, jobs stay until they end.
func NoRetain() QueueOption { return setting(protocol.SettingRetain, 0) }
