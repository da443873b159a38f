package main

import (
	"context"
	"errors"
	"log"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

type outboxRow struct {
	ID, Topic  string
	Key, Value []byte
}

// relay publishes the outbox until ctx ends. Several relays can run at once.
func relay(ctx context.Context, db *pgxpool.Pool, c *client.Client) error {
	p, err := c.NewProducer()
	if err != nil {
		return err
	}
	for ctx.Err() == nil {
		n, err := relayBatch(context.WithoutCancel(ctx), db, p) // SIGTERM lets the batch finish
		if err != nil {
			return err
		}
		if n == 0 {
			time.Sleep(100 * time.Millisecond)
		}
	}
	return p.Close(context.WithoutCancel(ctx))
}

// relayBatch locks unsent rows, publishes them and marks them as sent or refused. It returns their number.
func relayBatch(ctx context.Context, db *pgxpool.Pool, p *client.Producer) (n int, err error) {
	err = pgx.BeginFunc(ctx, db, func(tx pgx.Tx) error {
		rows, _ := tx.Query(ctx, `
			SELECT id, topic, key, value FROM outbox WHERE sent_at IS NULL AND refusal IS NULL
			ORDER BY created_at LIMIT 100 FOR UPDATE SKIP LOCKED`)
		batch, err := pgx.CollectRows(rows, pgx.RowToStructByName[outboxRow]) // also returns the error of Query
		if n = len(batch); n == 0 || err != nil {
			return err
		}
		results, err := publish(ctx, p, batch)
		if err != nil {
			return err
		}

		crashPoint() // the broker has the messages, but the rows are still unsent

		var sent []string
		for i, row := range batch {
			switch err := results[i]; {
			case err == nil:
				sent = append(sent, row.ID)
			case rowAtFault(err):
				log.Printf("set row %s aside: %v", row.ID, err)
				if _, err := tx.Exec(ctx, `UPDATE outbox SET refusal = $2 WHERE id = $1`, row.ID, err.Error()); err != nil {
					return err
				}
			default:
				return err
			}
		}
		_, err = tx.Exec(ctx, `UPDATE outbox SET sent_at = now() WHERE id = ANY($1)`, sent)
		return err
	})
	return n, err
}

// rowAtFault reports whether an error is about the row itself, so that a retry cannot help and other rows can be sent.
func rowAtFault(err error) bool {
	return errors.Is(err, protocol.TooLarge) || errors.Is(err, protocol.BadName) || errors.Is(err, protocol.IDConflict) ||
		errors.Is(err, protocol.UnknownTopic) || errors.Is(err, protocol.SchemaViolation)
}

// publish returns the result of each row: nil once it is durable in the broker.
func publish(ctx context.Context, p *client.Producer, batch []outboxRow) ([]error, error) {
	results := make([]error, len(batch))
	for i, row := range batch {
		// For an ID that it already has, the broker stores nothing and returns the first position.
		m := client.Message{ID: row.ID, Topic: row.Topic, Key: row.Key, Value: row.Value}
		err := p.AsyncContext(ctx, m, func(ack client.Ack, err error) {
			results[i] = err
			if err == nil {
				log.Printf("published %s/%d@%d duplicate=%t", ack.Topic, ack.Partition, ack.Offset, ack.Duplicate)
			}
		})
		if err != nil { // the callback is not called
			results[i] = err
		}
	}
	return results, p.Flush(ctx)
}
