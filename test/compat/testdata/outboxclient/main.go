// Command outboxclient is built with the packages of release 0.9.0 or a later one. It writes the schemas of an outbox to
// postgresql.sql and sqlite.sql, and prints the column message of a row for the topic sales.
package main

import (
	"fmt"
	"log"
	"os"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/outbox"
)

func main() {
	for file, dialect := range map[string]outbox.Dialect{"postgresql.sql": outbox.PostgreSQL, "sqlite.sql": outbox.SQLite} {
		schema, err := outbox.Table{Dialect: dialect}.Schema()
		check(err)
		check(os.WriteFile(file, []byte(schema), 0o600))
	}
	insert, err := outbox.Insert(client.Message{
		Topic:   "sales",
		ID:      "from-go",
		Key:     []byte("ann"),
		Value:   []byte("\x00\xff"),
		Headers: []client.Header{{Name: "type", Value: []byte("sold")}},
		Lane:    client.High,
	})
	check(err)
	fmt.Println(insert.Args[1])
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
