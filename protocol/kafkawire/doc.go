// Package kafkawire has the native requests that exist only to serve Kafka's clients: those for group coordinators,
// and the one for the timestamps of records. Package txn has the requests of Kafka's transactions.
package kafkawire
