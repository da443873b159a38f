// Package broker manages topics, their subscriptions and the lifecycle of their partitions. It uses package storage
// for the disk and opens no socket; broker/server serves it to clients. Applications that embed a broker should start
// with the root package.
//
// A published run goes through Partition.Append into the log, which moves the visible end and wakes readers. A reader
// calls Partition.Seek and then Partition.Next, and sends the sections that it gets.
package broker
