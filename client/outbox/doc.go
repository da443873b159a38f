// Package outbox publishes a message if and only if a database transaction commits.
//
// The application inserts the message into a table, in its own transaction and with its own driver:
//
//	err = outbox.Add(ctx, tx.ExecContext, client.Message{Topic: "sales", Key: key, Value: event}) // database/sql, Bun
//	err = outbox.Add(ctx, tx.Exec, client.Message{Topic: "sales", Key: key, Value: event})        // pgx
//
// A [Relay] then publishes the committed rows and deletes them. Run one in your program, or run
// `millrace-gateway outbox relay`. [Table.Schema] returns the statements that create the table.
//
// The package supports PostgreSQL and SQLite, and imports no driver.
//
// The relay reads the oldest rows and deletes them once they are durable, because a cursor would pass a row whose
// transaction commits late. It polls and holds no lock while it publishes, because NOTIFY serializes commits and long
// transactions block vacuuming.
//
// Every poll checks that the server is writable, because the empty table of a former primary would look healthy.
package outbox
