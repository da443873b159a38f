//go:build clients

package oracle

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/millrace-mq/millrace/test/testenv/postgres"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

const (
	debeziumUser = "debezium"
	changesTopic = "shop.public.items"
	snapshotRows = 200
)

// changeItems commits one insert, update or delete for each value of steps, until the table stop has a row.
const changeItems = `DO $$ DECLARE step int; item int; BEGIN
	PERFORM setseed(0);
	WHILE NOT EXISTS (SELECT FROM stop) LOOP
		step := nextval('steps');
		item := random() * 500;
		DELETE FROM items WHERE id = item AND step % 4 = 0;
		IF NOT FOUND THEN
			INSERT INTO items VALUES (item, step, md5(step::text)) ON CONFLICT (id) DO UPDATE SET version = step, note = excluded.note;
		END IF;
		COMMIT;
		PERFORM pg_sleep(0.01);
	END LOOP;
END $$`

func TestDebezium(t *testing.T) {
	if !*faults {
		t.Skip("run make debezium-proof")
	}
	t.Run("at-least-once", func(t *testing.T) { proveDebezium(t, false) })
	t.Run("exactly-once", func(t *testing.T) { proveDebezium(t, true) })
}

func proveDebezium(t *testing.T, exactlyOnce bool) {
	const oldPassword, newPassword = "the-old-password", "the-new-password"
	d := newCapture(t, exactlyOnce)
	c := d.cluster
	setSCRAM(t, d.admin, debeziumUser, oldPassword)
	createACLs(t, d.admin, debeziumACLs())
	d.startWorker(oldPassword)
	d.addConnector()
	d.awaitChanges("the snapshot", snapshotRows)
	writer := system.Start(t, d.psql(changeItems))
	d.advances("the start")

	setSCRAM(t, d.admin, debeziumUser, newPassword)
	d.awaitRefusal(oldPassword)
	d.worker.Kill()
	d.startWorker(newPassword)
	d.advances("a new password")

	outage := func(what string, victim *system.Server) {
		victim.Kill()
		d.advances("the kill of " + what)
		restart(t, victim)
		c.awaitLeader(t)
	}
	status, err := c.status(t, nil, changesTopic)
	require.NoError(t, err)
	outage("a partition's leader", c.node(status.Partitions[0].Leader))
	outage("the metadata leader", c.awaitLeader(t))
	for _, gateway := range c.gateways { // one of them coordinates the worker's group
		outage("a gateway", gateway)
	}

	d.query("INSERT INTO stop DEFAULT VALUES")
	require.Zero(t, writer.Wait(t), "%s", &writer.Stderr)
	d.awaitChanges("the last change", d.written())
	require.Len(t, d.seen, d.written())
	var table map[int]item
	require.NoError(t, json.Unmarshal([]byte(d.query("SELECT json_object_agg(id, items) FROM items")), &table))
	require.Equal(t, table, d.rebuilt)
	if exactlyOnce {
		require.Zero(t, d.repeats)
	}
}

// debeziumACLs returns what Kafka requires of a worker and a source connector that create their topics.
func debeziumACLs() (acls []kmsg.CreateACLsRequestCreation) {
	allow := func(on kmsg.ACLResourceType, prefix string, operations ...kmsg.ACLOperation) {
		for _, operation := range operations {
			acls = append(acls, kmsg.CreateACLsRequestCreation{ResourceType: on, ResourceName: prefix, ResourcePatternType: kmsg.ACLResourcePatternTypePrefixed,
				Principal: "User:" + debeziumUser, Host: "*", Operation: operation, PermissionType: kmsg.ACLPermissionTypeAllow})
		}
	}
	allow(kmsg.ACLResourceTypeTopic, "connect-", kmsg.ACLOperationRead, kmsg.ACLOperationWrite, kmsg.ACLOperationCreate)
	allow(kmsg.ACLResourceTypeTopic, "shop.", kmsg.ACLOperationWrite, kmsg.ACLOperationCreate)
	allow(kmsg.ACLResourceTypeTopic, "__debezium-heartbeat.", kmsg.ACLOperationWrite, kmsg.ACLOperationCreate)
	allow(kmsg.ACLResourceTypeGroup, "connect", kmsg.ACLOperationRead)
	allow(kmsg.ACLResourceTypeTransactionalId, "connect", kmsg.ACLOperationWrite)
	return acls
}

// item is a row. Its zero value stands for none.
type item struct {
	ID, Version int
	Note        string
}

// itemChange is unique, because no version is used twice.
type itemChange struct{ Before, After item }

// capture is a table, the worker that publishes its changes, and the copy that they add up to.
type capture struct {
	t           *testing.T
	exactlyOnce bool
	cluster     *cluster
	seeds       []string
	admin       *kgo.Client // it also reads the changes
	database    *postgres.Server
	port        string // of the database
	rest        string // the worker's URL
	worker      *system.Process

	rebuilt map[int]item // from all records
	latest  map[int]item // without the repeats
	seen    map[itemChange]bool
	repeats int
}

func newCapture(t *testing.T, exactlyOnce bool) *capture {
	addrs := system.FreeAddrs(t, loopback, 2)
	_, port, err := net.SplitHostPort(addrs[0])
	require.NoError(t, err)
	d := &capture{t: t, exactlyOnce: exactlyOnce, cluster: startCluster(t), port: port, rest: "http://" + addrs[1],
		rebuilt: map[int]item{}, latest: map[int]item{}, seen: map[itemChange]bool{}}
	for _, gateway := range d.cluster.gateways {
		d.seeds = append(d.seeds, gateway.Kafka)
		logOnFailure(t, "a gateway", func() string { return gateway.Stderr.String() })
	}
	d.admin = d.cluster.login(t, "admin", adminPassword).client(t, kgo.SeedBrokers(d.seeds...),
		kgo.ConsumeTopics(changesTopic), kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.MetadataMaxAge(time.Second))
	d.database = postgres.Start(t, "listen_addresses="+loopback, "port="+port, "wal_level=logical", "fsync=off")
	awaitFrom(t, d.database.Process, "PostgreSQL", func() bool { return d.psql("SELECT").Run() == nil })
	d.query(fmt.Sprintf(`CREATE TABLE items (id int PRIMARY KEY, version int, note text);
		ALTER TABLE items REPLICA IDENTITY FULL;
		CREATE TABLE stop ();
		CREATE SEQUENCE steps;
		INSERT INTO items SELECT id, nextval('steps'), 'größe' FROM generate_series(1, %d) id`, snapshotRows))
	return d
}

func (d *capture) psql(sql string) *exec.Cmd {
	return exec.Command(filepath.Join(d.database.Programs, "psql"), "-XAtq", "-h", d.database.Dir, "-p", d.port, "-U", "postgres", "-c", sql)
}

func (d *capture) query(sql string) string { return strings.TrimSpace(succeed(d.t, d.psql(sql))) }

// written returns the number of changes so far.
func (d *capture) written() int {
	n, err := strconv.Atoi(d.query("SELECT last_value FROM steps"))
	require.NoError(d.t, err)
	return n
}

func (d *capture) startWorker(password string) {
	plugins, err := filepath.Abs(repository + "bin/tools/.debezium")
	require.NoError(d.t, err)
	require.DirExists(d.t, plugins, "run .ci/tools debezium")
	lines := []string{connectSettings("connect", d.rest), "plugin.path=" + plugins, "scheduled.rebalance.max.delay.ms=0", "offset.flush.interval.ms=2000"}
	for _, prefix := range []string{"", "producer.", "consumer.", "admin."} { // the last value of a setting counts
		lines = append(lines, d.cluster.properties(prefix), scramLogin(prefix, debeziumUser, password), prefix+"bootstrap.servers="+strings.Join(d.seeds, ","))
	}
	if d.exactlyOnce {
		lines = append(lines, "exactly.once.source.support=enabled")
	}
	d.worker = findJDK(d.t, "kafka").start(d.t, connectWorker, writeFile(d.t, lines...))
}

func (d *capture) connector() string { return d.rest + "/connectors/shop" }

func (d *capture) addConnector() {
	settings := fmt.Sprintf(`{"connector.class": "io.debezium.connector.postgresql.PostgresConnector", "plugin.name": "pgoutput",
		"database.hostname": %q, "database.port": %s, "database.user": "postgres", "database.dbname": "postgres",
		"topic.prefix": "shop", "table.include.list": "public.items", "heartbeat.interval.ms": 1000,
		"topic.creation.default.partitions": 6, "topic.creation.default.replication.factor": 3,
		"value.converter": "org.apache.kafka.connect.json.JsonConverter", "value.converter.schemas.enable": false}`, loopback, d.port)
	awaitFrom(d.t, d.worker, "the connector", func() bool { return put(d.t, d.connector()+"/config", settings) })
}

// awaitRefusal returns when a password has stopped working, for the running worker too.
func (d *capture) awaitRefusal(password string) {
	system.Await(d.t, "a refused login of the worker", func() bool { return strings.Contains(d.worker.Stderr.String(), "failed authentication") })
	stale := d.cluster.loginWith(d.t, scram.Auth{User: debeziumUser, Pass: password}.AsSha512Mechanism()).client(d.t)
	require.ErrorIs(d.t, stale.Ping(patient(d.t)), kerr.SaslAuthenticationFailed)
}

// advances waits for changes that have not been made yet.
func (d *capture) advances(after string) { d.awaitChanges(after, d.written()+300) }

func (d *capture) awaitChanges(after string, n int) {
	began := time.Now()
	awaitFrom(d.t, d.worker, fmt.Sprint(n, " changes after ", after), func() bool {
		ctx, cancel := context.WithTimeout(d.t.Context(), time.Second)
		defer cancel()
		d.admin.PollFetches(ctx).EachRecord(d.apply) // the client retries after an error
		return len(d.seen) >= n
	})
	d.t.Logf("after %s: %d changes, %d repeats, %d rows, %v", after, len(d.seen), d.repeats, len(d.rebuilt), time.Since(began).Round(time.Second))
}

func (d *capture) apply(r *kgo.Record) {
	if r.Value == nil { // the tombstone after a delete
		return
	}
	var change itemChange
	require.NoError(d.t, json.Unmarshal(r.Value, &change))
	id := max(change.Before.ID, change.After.ID)
	d.rebuilt[id] = change.After
	if change.After == (item{}) {
		delete(d.rebuilt, id)
	}
	if d.seen[change] {
		d.repeats++
		return
	}
	require.Equal(d.t, d.latest[id], change.Before, "a change before %s is missing", r.Value)
	d.seen[change], d.latest[id] = true, change.After
}
