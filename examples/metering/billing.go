package main

import (
	"bytes"
	"context"
	"fmt"
	"unicode/utf8"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/millrace-mq/millrace/client"
)

// Usage is an event of the topic usage. In every topic, a message's key is its tenant.
type Usage struct {
	Units int64 `json:"units"`
}

// Plan is a value of the compacted topic plans.
type Plan struct {
	CentsPerUnit int64 `json:"cents_per_unit"`
}

// Invoice is a job of the topic invoices.
type Invoice struct {
	Period string `json:"period"`
}

type service struct {
	db    *pgxpool.Pool
	plans *client.Table[Plan]
}

// addUsage adds events to the totals. It locks the tenants in order, so that members cannot deadlock.
func addUsage(ctx context.Context, tx pgx.Tx, records []*client.Record, events []Usage) error {
	tenants := make([]string, len(records))
	units := make([]int64, len(records))
	for i, rec := range records {
		storable := utf8.Valid(rec.Key) && !bytes.ContainsRune(rec.Key, 0)
		if !storable { // PostgreSQL would refuse it at every attempt, and hold up the partition
			return client.Dead(fmt.Errorf("the tenant %q is not text", rec.Key))
		}
		tenants[i] = string(rec.Key)
		units[i] = events[i].Units
	}
	_, err := tx.Exec(ctx, `
		INSERT INTO totals SELECT tenant, sum(n) FROM unnest($1::text[], $2::bigint[]) u(tenant, n)
		GROUP BY 1 ORDER BY 1
		ON CONFLICT (tenant) DO UPDATE SET units = totals.units + excluded.units`, tenants, units)
	return err
}

// makeInvoice bills the units that have been counted since the tenant's last invoice. A repeated job finds its
// invoice, and changes nothing.
func (s service) makeInvoice(ctx context.Context, d *client.Delivery, invoice Invoice) error {
	tenant := string(d.Key)
	plan, ok := s.plans.Get(tenant)
	if !ok {
		return fmt.Errorf("tenant %q has no plan", tenant) // retried, because the plan may be on its way
	}
	_, err := s.db.Exec(ctx, `
		WITH due AS (SELECT units - billed AS units FROM totals WHERE tenant = $1 FOR UPDATE),
		made AS (INSERT INTO invoices SELECT $1, $2, units, units * $3 FROM due ON CONFLICT DO NOTHING RETURNING units)
		UPDATE totals SET billed = billed + made.units FROM made WHERE tenant = $1`,
		tenant, invoice.Period, plan.CentsPerUnit)
	return err
}
