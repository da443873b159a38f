package client_test

import (
	"context"
	"fmt"
	"log"
	"slices"
	"testing"

	"github.com/millrace-mq/millrace/client"
)

// exampleTB lets an example start the real broker.
type exampleTB struct {
	testing.TB
	ends []func()
}

func (t *exampleTB) Helper()                           {}
func (t *exampleTB) Cleanup(f func())                  { t.ends = append(t.ends, f) }
func (t *exampleTB) Errorf(format string, args ...any) { log.Fatalf(format, args...) }
func (t *exampleTB) Fatalf(format string, args ...any) { log.Fatalf(format, args...) }
func (t *exampleTB) FailNow()                          { log.Fatal("failed") }
func (t *exampleTB) Failed() bool                      { return false }

// stop does what the end of a test does.
func (t *exampleTB) stop() {
	for _, f := range slices.Backward(t.ends) {
		f()
	}
}

// exampleOrders is a client of a broker with three messages in topic orders.
func exampleOrders() (c *client.Client, stop func()) {
	addr, stopBroker := exampleBroker()
	ctx := context.Background()
	c, err := client.Open(ctx, addr)
	if err != nil {
		log.Fatal(err)
	}
	p, err := c.NewProducer()
	if err != nil {
		log.Fatal(err)
	}
	for _, v := range []string{"tea", "milk", "bread"} {
		if _, err := p.Send(ctx, client.Message{Topic: "orders", Value: []byte(v)}); err != nil {
			log.Fatal(err)
		}
	}
	return c, func() {
		if err := c.Close(); err != nil {
			log.Fatal(err)
		}
		stopBroker()
	}
}

func ExampleGroup_Work() {
	c, stop := exampleOrders()
	defer stop()
	g, err := c.JoinGroup("billing", []string{"orders"})
	if err != nil {
		log.Fatal(err)
	}

	ctx, cancel := context.WithCancel(context.Background()) // signal.NotifyContext in a program
	defer cancel()
	err = g.Work(ctx, func(_ context.Context, records []*client.Record) error {
		for _, rec := range records {
			fmt.Printf("%d %s\n", rec.Offset, rec.Value)
			if string(rec.Value) == "bread" {
				cancel() // enough for an example
			}
		}
		return nil // commits the records
	})
	if err != nil {
		log.Fatal(err)
	}
	// Output:
	// 0 tea
	// 1 milk
	// 2 bread
}
