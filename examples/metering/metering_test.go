package main

import (
	"context"
	"flag"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

var (
	rounds = flag.Int("rounds", 3, "how often to kill a node and a member")
	freeze = flag.Bool("freeze", false, "after every third round, suspend a member for longer than its session")
)

const (
	tenants  = 20
	burst    = 200 // events that are published together
	maxUnits = 7   // of one event
)

func TestMeteringIsExactDespiteKills(t *testing.T) {
	db := startPostgres(t)
	cluster := startCluster(t)
	cluster.cli("topics", "create", "usage", "-p", "4")
	cluster.cli("topics", "create", "plans", "--cleanup", "compact")
	cluster.cli("topics", "create", "invoices")
	observer := connect(t, cluster.login("observer", "read-only"))
	shop := openShop(t, cluster.login("shop", "producer"))
	for i := range tenants {
		shop.publish(message(t, "plans", i, Plan{CentsPerUnit: price(i)}))
	}
	login := cluster.login("metering", "consumer")
	members := []*system.Process{startMember(t, db, login), startMember(t, db, login)}

	// awaitCounting returns when the totals have grown past what is published or in flight now.
	awaitCounting := func() {
		goal := shop.units.Load() + 2*burst*maxUnits
		system.Await(t, "the totals grow", func() bool {
			for _, member := range members {
				require.False(t, member.Exited(), "a member has exited")
			}
			return number(t, db, `SELECT coalesce(sum(units), 0) FROM totals`) >= goal
		})
	}
	stopLoad := shop.startLoad()
	system.Await(t, "every tenant has a total", func() bool {
		return number(t, db, `SELECT count(*) FROM totals`) == tenants
	})

	for round := range *rounds {
		node, member := round%len(cluster.nodes), round%len(members)
		shop.requestInvoices(round)
		members[member].Kill()
		members[member] = startMember(t, db, login)
		awaitCounting()

		cluster.nodes[node].Kill()
		awaitCounting()
		cluster.nodes[node] = cluster.startNode(cluster.configs[node])
		cluster.awaitNodes()

		switch round {
		case 0:
			shop.publish(client.Message{Topic: "usage", Key: []byte(tenant(0)), Value: []byte("three"), ID: "bad"})
			shop.publish(client.Message{Topic: "usage", Key: []byte{0xff}, Value: []byte(`{"units":1}`), ID: "binary"})
			shop.publish(client.Message{Topic: "usage", Key: []byte(strings.Repeat("k", 4000)), Value: []byte(`{"units":1}`), ID: "long"})
		case 1:
			cluster.cli("topics", "set", "usage", "partitions=8", "--allow-reorder") // totals do not depend on order
			system.Await(t, "the new partitions are counted", func() bool {
				return number(t, db, `SELECT count(*) FROM offsets WHERE next > 0`) > 4
			})
		}
		if *freeze && round%3 == 2 {
			members[member].Signal(t, syscall.SIGSTOP)
			time.Sleep(7 * time.Second) // a session lasts 6 s
			awaitCounting()
			members[member].Signal(t, syscall.SIGCONT)
			awaitCounting()
		}
	}
	stopLoad()

	system.Await(t, "every record is counted", func() bool {
		return number(t, db, `SELECT sum(units) FROM totals`) >= shop.units.Load()
	})
	assert.Contains(t, cluster.cli("consume", "usage", "--from", "start", "--to", "end", "--count"),
		fmt.Sprintf(`"records":%d,`, shop.events+3), "no repeat is stored")
	shop.requestInvoices(*rounds)
	system.Await(t, "every job is done", func() bool {
		queue, err := observer.DescribeSubscription(t.Context(), "invoices", "billing")
		return err == nil && queue.Counts.Acked == uint64(2*tenants*(*rounds+1))
	})
	var spans string
	for _, member := range members {
		member.Stop(t)
		spans += member.Stdout.String()
	}
	assert.Contains(t, spans, "process usage")
	assert.Contains(t, spans, "process invoices")

	type account struct{ Total, Invoices, Units, Cents int64 }
	for i, units := range shop.totals {
		rows, err := db.Query(t.Context(), `
			SELECT totals.units, count(*), sum(invoices.units), sum(cents)
			FROM totals JOIN invoices USING (tenant) WHERE tenant = $1 GROUP BY 1`, tenant(i))
		require.NoError(t, err)
		got, err := pgx.CollectExactlyOneRow(rows, pgx.RowToStructByPos[account])
		require.NoError(t, err)
		assert.Equal(t, account{units, int64(*rounds + 1), units, units * price(i)}, got, tenant(i))
	}
	letters := cluster.cli("dlq", "ls", "usage", "--group", "totals", "-o", "json")
	assert.Equal(t, 3, strings.Count(letters, "\n"), letters)
	assert.Contains(t, letters, "invalid character")
	assert.Contains(t, letters, "is not text")
	assert.Contains(t, letters, "has 4000 bytes")
	t.Logf("%d events with %d units, %d counted, %d invoices; dead letter: %s", shop.events, shop.units.Load(),
		number(t, db, `SELECT sum(units) FROM totals`), number(t, db, `SELECT count(*) FROM invoices`), letters)
}

func tenant(i int) string { return fmt.Sprint("tenant-", i) }

func price(tenant int) int64 { return int64(tenant + 1) }

func number(t *testing.T, db *pgxpool.Pool, query string) (n int64) {
	require.NoError(t, db.QueryRow(t.Context(), query).Scan(&n))
	return n
}

func message[T any](t *testing.T, topic string, i int, value T) client.Message {
	m, err := client.Codec[T]{}.Message(topic, []byte(tenant(i)), value)
	assert.NoError(t, err)
	return m
}

// shop stands for the programs that publish to the service.
type shop struct {
	t        *testing.T
	producer *client.Producer
	units    atomic.Int64 // acknowledged so far

	// Only the load uses these until it has stopped.
	events int
	totals [tenants]int64
}

func connect(t *testing.T, login map[string]string) *client.Client {
	for name, value := range login {
		t.Setenv(name, value)
	}
	c, err := client.Open(t.Context(), "", client.FromEnvironment())
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, c.Close()) })
	return c
}

func openShop(t *testing.T, login map[string]string) *shop {
	p, err := connect(t, login).NewProducer(client.DeliveryTimeout(system.Patience))
	require.NoError(t, err)
	return &shop{t: t, producer: p}
}

// publish returns when all messages are acknowledged.
func (s *shop) publish(messages ...client.Message) {
	for _, m := range messages {
		assert.NoError(s.t, s.producer.Async(m, nil))
	}
	assert.NoError(s.t, s.producer.Flush(context.Background()))
}

// startLoad publishes usage until stop is called. Each burst repeats a part of the one before it.
func (s *shop) startLoad() (stop func()) {
	ctx, cancel := context.WithCancel(s.t.Context())
	var running sync.WaitGroup
	running.Go(func() {
		var repeats []client.Message
		for pace := time.Tick(25 * time.Millisecond); ctx.Err() == nil; <-pace {
			var events []client.Message
			var sum int64
			for range burst {
				i, units := s.events%tenants, int64(1+s.events%maxUnits)
				m := message(s.t, "usage", i, Usage{Units: units})
				m.ID = strconv.Itoa(s.events)
				events = append(events, m)
				s.events++
				s.totals[i] += units
				sum += units
			}
			s.publish(append(repeats, events...)...)
			s.units.Add(sum)
			repeats = events[:tenants:tenants]
		}
	})
	stop = func() {
		cancel()
		running.Wait()
	}
	s.t.Cleanup(stop)
	return stop
}

// requestInvoices publishes each tenant's job twice and without an ID, so that the handler gets a repeat.
func (s *shop) requestInvoices(period int) {
	var jobs []client.Message
	for i := range tenants {
		job := message(s.t, "invoices", i, Invoice{Period: strconv.Itoa(period)})
		jobs = append(jobs, job, job)
	}
	s.publish(jobs...)
}
