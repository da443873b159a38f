// Package sqs serves the API of Amazon SQS, in its JSON and its query protocol. A queue is a topic with the
// subscription "sqs". The package stores nothing, so any gateway can answer any request.
//
//	request ─▶ origin ─▶ access key ─▶ body ─▶ signature ─▶ encoding ─▶ action ─▶ the key's session ─▶ broker
//
// A receipt names a message and not a delivery, so a late delete succeeds, as SDKs expect. It also has the queue's
// generation, so it cannot hit a newer queue. A message becomes a dead letter at once: waiting for the next receive, as
// SQS does, would hide the last job of a crashed worker. A move task uses transactions, so a crash repeats no letter.
//
// A FIFO group stays locked until its whole batch has ended, or two workers could run it at once. Sends are refused
// once the topic has several partitions, because order holds only within one. DelaySeconds cannot be lowered while
// messages are delayed, because new ones would overtake them.
package sqs
