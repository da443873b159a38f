package main

import "github.com/millrace-mq/millrace/bench/peers/peer"

var httpRows = []row{
	{"http-single", "single publishes on 64 connections", plain(Requests, peer.Default, peer.HTTPAPI.Name), plain(Requests, peer.Default, peer.EmptyHandler.Name), "an empty `net/http` handler", 0.6},
	{"http-batch", "JSON Lines batches of 1,000", plain(Bulk, peer.Default, peer.HTTPAPI.Name), plain(Bulk, peer.Default, peer.RawRedis.Name), "pipelined Redis XADD", 1},
}

var sqsRows = []row{
	sqsRow("sqs-send", "single sends on 64 connections", Waiting),
	sqsRow("sqs-receive", "receiving and deleting in tens on 16 connections", Handle),
}

func sqsRow(name, text string, item Item) row {
	return row{name, text, plain(item, peer.Strongest, peer.SQSGateway.Name), plain(item, peer.Strongest, peer.HTTPQueue.Name), "the HTTP API", 0.6}
}
