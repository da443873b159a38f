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

// maxTenantBytes is well below what an index of PostgreSQL can hold.
const maxTenantBytes = 1000

// usageColumns is events in the form that one statement takes.
type usageColumns struct {
	tenants []string
	units   []int64
}

// checkUsage separates the events that PostgreSQL would refuse at every attempt. They would hold up their partition.
func checkUsage(records []*client.Record, events []Usage) (usage usageColumns, invalid map[*client.Record]error) {
	invalid = map[*client.Record]error{}
	for i, rec := range records {
		switch {
		case len(rec.Key) > maxTenantBytes:
			invalid[rec] = fmt.Errorf("the tenant has %d bytes", len(rec.Key))
		case !utf8.Valid(rec.Key) || bytes.ContainsRune(rec.Key, 0):
			invalid[rec] = fmt.Errorf("the tenant %q is not text", rec.Key)
		default:
			usage.tenants = append(usage.tenants, string(rec.Key))
			usage.units = append(usage.units, events[i].Units)
		}
	}
	return usage, invalid
}

// addUsage adds events to the totals. It locks the tenants in order, so that members cannot deadlock.
func addUsage(ctx context.Context, tx pgx.Tx, usage usageColumns) error {
	_, err := tx.Exec(ctx, `
		INSERT INTO totals SELECT tenant, sum(n) FROM unnest($1::text[], $2::bigint[]) u(tenant, n)
		GROUP BY 1 ORDER BY 1
		ON CONFLICT (tenant) DO UPDATE SET units = totals.units + excluded.units`, usage.tenants, usage.units)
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
