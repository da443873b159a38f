// Package millrace runs a millrace message broker inside a Go program. See [Start].
//
// Applications use six packages of this module:
//
//   - [github.com/millrace-mq/millrace/client] publishes, reads, works queues and administers a broker.
//   - [github.com/millrace-mq/millrace/client/outbox] publishes a message when a database transaction commits.
//   - [github.com/millrace-mq/millrace/protocol] has the error codes, positions and settings that the client uses.
//   - [github.com/millrace-mq/millrace/protocol/access] has the users, tokens and access rules that the client manages.
//   - [github.com/millrace-mq/millrace/broker/brokertest] starts a real broker for a test, with a clock that the test controls.
//   - This package embeds a broker.
//
// The other packages implement the broker and its command line. Applications do not need them, and
// they can change in any release.
package millrace
