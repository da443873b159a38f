// Package permission derives from a user's rights what the broker tells or denies that user: the command that would
// grant a missing right, and which queues and groups must not hold back publishers.
package permission
