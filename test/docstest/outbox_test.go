//go:build clients

package docstest

import (
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv/postgres"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

const (
	outboxGuide = "docs/applications/outbox.md"
	outboxData  = "test/docstest/testdata/outbox/"
)

// A publisher is a block of the guide inside a loop. For each number that it reads, it places an order with that ID
// and price, and prints "placed" or "failed".
const (
	pythonLoop = `
import sys, traceback
for line in sys.stdin:
    try:
        place_order(int(line), int(line))
        print("placed")
    except Exception:
        traceback.print_exc()
        print("failed")
`
	asyncpgLoop = `
import asyncio, os, sys, traceback
async def main():
    pool = await asyncpg.create_pool(os.environ["DATABASE_URL"], min_size=1)
    while line := await asyncio.to_thread(sys.stdin.readline):
        try:
            await place_order(pool, int(line), int(line))
            print("placed")
        except Exception:
            traceback.print_exc()
            print("failed")
asyncio.run(main())
`
	typeScriptLoop = `
import { createInterface } from 'node:readline';
for await (const line of createInterface(process.stdin)) {
  try {
    await placeOrder(Number(line), Number(line));
    console.log('placed');
  } catch (error) {
    console.error(error);
    console.log('failed');
  }
}
`
	invoiceTask = `
import millrace
@millrace.Tasks().task
def send_invoice(id: int) -> None: ...
`
)

func TestManualOutboxNamesTheOldestVersionsThatAreTested(t *testing.T) {
	var pins []byte
	for _, name := range []string{"requirements.txt", "package.json", "go.mod"} {
		text, err := fs.ReadFile(repository, outboxData+"oldest/"+name)
		require.NoError(t, err)
		pins = append(pins, text...)
	}
	row := regexp.MustCompile("(?m)^\\| \\w+ \\| `(.+)` \\| ([\\d.]+) \\|$")
	rows := row.FindAllStringSubmatch(documents(t)[outboxGuide], -1)
	require.NotEmpty(t, rows)
	for _, m := range rows {
		library, version := regexp.QuoteMeta(m[1]), regexp.QuoteMeta(m[2])
		require.Regexp(t, `(?m)^\s*"?`+library+`(\[\w+\])?(==|": "| v)`+version+`(\.0)?(",?)?$`, string(pins))
	}
}

// TestManualOutbox runs the programs of the guide through two crashes of the database: one between transactions, and
// one within them. None may end, and the consumer must book each committed order once, even in a replay.
func TestManualOutbox(t *testing.T) {
	t.Parallel()
	for versions, environment := range map[string]string{"oldest": ".oldest", "newest": ".django"} {
		t.Run(versions, func(t *testing.T) {
			t.Parallel()
			python := system.Tool(t, absolutePath(t, "bin/tools/"+environment+"/bin/python3"))
			s := newShop(t, outboxGuide)
			s.shell(s.block("bash setup"))
			s.shell("millrace topics create audit; millrace topics create tasks.default")
			goProgram := s.buildGo(outboxData + versions)
			s.run(goProgram, "sqlite")
			publishers := s.startPublishers(python, goProgram, outboxData+versions)
			defer s.start(nil, "bash", "-c", s.block("bash relay")).Stop(t) // bash replaces itself with a single command
			defer s.start(nil, python, "-B", "-c", s.block("python consumer")).Stop(t)

			s.placeOrders(publishers, 0)
			s.awaitLedger()
			s.restartDatabase()
			s.placeOrders(publishers, idleConnections)
			s.interruptOrders(publishers)
			s.placeOrders(publishers, idleConnections)
			s.awaitLedger()

			s.awaitAcks(1)
			s.shell("millrace queues rewind sales accounting --to start --yes")
			s.awaitAcks(2)
			require.Equal(t, s.sales(), s.ledger())
			require.Equal(t, strings.Join(s.invoiced, "\n"), s.invoices())
			require.Equal(t, strings.Repeat(`it's \? or ?0 or $1;`, 5), s.shell(`millrace consume audit --to end -f '%s;'`))
		})
	}
}

// shop has a broker and a database for the programs of the guide.
type shop struct {
	*testing.T
	page     string
	dir      string
	env      []string
	database *postgres.Server

	lastOrder      int
	sold, invoiced []string // the IDs of the orders that were placed with an event, and with a task
}

func newShop(t *testing.T, guide string) *shop {
	s := &shop{T: t, page: documents(t)[guide], dir: t.TempDir()}
	build(t, filepath.Join(s.dir, "bin", "millrace"))
	require.NoError(t, os.Symlink(system.Gateway(t), filepath.Join(s.dir, "bin", "millrace-gateway")))
	at := startBroker(t, s.dir, "--api", "127.0.0.1:0")

	// Each library has its own form of URL for a Unix socket.
	address := system.FreeAddrs(t, "127.0.0.1", 1)[0]
	host, port, err := net.SplitHostPort(address)
	require.NoError(t, err)
	s.database = postgres.Start(t, "listen_addresses="+host, "port="+port, "fsync=off")
	s.env = []string{
		"MILLRACE_ADDR=" + at.Client,
		"MILLRACE_URL=http://" + at.API,
		"DATABASE_URL=postgres://postgres@" + address + "/postgres?sslmode=disable",
		"PATH=" + s.dir + "/bin:" + s.database.Programs + ":" + os.Getenv("PATH"),
		"PYTHONPATH=" + absolutePath(t, "client/python"),
	}
	s.awaitDatabase()
	return s
}

func (s *shop) block(kind string) string {
	found := blocks(s.page, kind)
	require.Len(s, found, 1, kind)
	return found[0]
}

func (s *shop) start(input io.Reader, command ...string) *system.Process {
	cmd := exec.Command(command[0], command[1:]...)
	cmd.Dir, cmd.Env, cmd.Stdin = s.dir, s.env, input
	return system.Start(s, cmd)
}

func (s *shop) run(command ...string) string {
	p := s.start(nil, command...)
	require.Zero(s, p.Wait(s), "%s\n%s", command, &p.Stderr)
	return strings.TrimSpace(p.Stdout.String())
}

func (s *shop) shell(script string) string { return s.run("bash", "-euo", "pipefail", "-c", script) }

func (s *shop) query(sql string) string { return s.shell(`psql "$DATABASE_URL" -Atc "` + sql + `"`) }

func (s *shop) awaitDatabase() {
	system.Await(s, "PostgreSQL accepts connections", func() bool {
		return s.start(nil, "bash", "-c", `pg_isready -d "$DATABASE_URL"`).Wait(s) == 0
	})
}

func (s *shop) restartDatabase() {
	s.database.Crash(s.T)
	s.database.Restart()
	s.awaitDatabase()
}

// buildGo builds the Go blocks into one program, with the libraries of a module.
func (s *shop) buildGo(module string) string {
	frame, err := fs.ReadFile(repository, outboxData+"publisher.go")
	require.NoError(s, err)
	program := string(frame)
	for _, library := range []string{"pgx", "bun", "sqlite"} {
		block := strings.Replace(s.block("go "+library), "placeOrder", library+"Order", 1)
		program = strings.Replace(program, "// go "+library+"\n", block, 1)
	}
	return s.compile(module, program)
}

// compile builds a Go program with the libraries of a module.
func (s *shop) compile(module, program string) string {
	binary := filepath.Join(s.dir, "program")
	require.NoError(s, os.WriteFile(binary+".go", []byte(program), 0o600))
	compile := exec.Command("go", "-C", absolutePath(s.T, module), "build", "-o", binary, binary+".go")
	report, err := compile.CombinedOutput()
	require.NoError(s, err, "%s", report)
	return binary
}

type publisher struct {
	*system.Process
	name   string
	input  io.Writer
	orders int // how many it was asked to place
}

func (s *shop) startPublishers(python, goProgram, nodeLibraries string) (publishers []*publisher) {
	add := func(name string, command ...string) {
		reader, writer, err := os.Pipe()
		require.NoError(s, err)
		s.Cleanup(func() { require.NoError(s, writer.Close()) })
		publishers = append(publishers, &publisher{Process: s.start(reader, command...), name: name, input: writer})
		require.NoError(s, reader.Close())
	}
	addPython := func(name, program string) { add(name, python, "-Bu", "-c", program) }
	addPython("psycopg", s.block("python psycopg")+pythonLoop)
	addPython("asyncpg", s.block("python asyncpg")+asyncpgLoop)
	addPython("sqlalchemy", s.block("python sqlalchemy")+pythonLoop)
	addPython("task", s.block("python sqlalchemy")+invoiceTask+s.block("python task")+pythonLoop)
	add("pgx", goProgram, "pgx")
	add("bun", goProgram, "bun")

	names := []string{"pg", "knex", "drizzle"}
	var programs []string
	for _, name := range names {
		programs = append(programs, s.block("ts "+name)+typeScriptLoop)
	}
	for i, command := range compileTypeScriptWith(s.T, nodeLibraries, programs) {
		add(names[i], command...)
	}
	return publishers
}

func (s *shop) beginOrder(p *publisher) {
	s.lastOrder++
	p.orders++
	_, err := fmt.Fprintln(p.input, s.lastOrder)
	require.NoError(s, err, "%s has ended\n%s", p.name, &p.Stderr)
}

// finishOrder reports whether the publisher has placed its last order.
func (s *shop) finishOrder(p *publisher) bool {
	var answers []string
	system.Await(s, "an answer from "+p.name, func() bool {
		require.False(s, p.Exited(), "%s has ended\n%s", p.name, &p.Stderr)
		answers = regexp.MustCompile(`(?m)^(placed|failed)$`).FindAllString(p.Stdout.String(), -1) // Knex logs there
		return len(answers) == p.orders
	})
	return answers[len(answers)-1] == "placed"
}

// After a crash, a pool may fail once for each of its idle connections.
const idleConnections = 2

// placeOrders has each publisher place one, after at most so many failures.
func (s *shop) placeOrders(publishers []*publisher, allowedFailures int) {
	for _, p := range publishers {
		s.beginOrder(p)
		for failures := 0; !s.finishOrder(p); failures++ {
			require.Less(s, failures, allowedFailures, "%s keeps failing\n%s", p.name, &p.Stderr)
			s.beginOrder(p)
		}
		if p.name == "task" {
			s.invoiced = append(s.invoiced, strconv.Itoa(s.lastOrder))
		} else {
			s.sold = append(s.sold, strconv.Itoa(s.lastOrder))
		}
	}
}

// interruptOrders crashes the database while each publisher is in a transaction.
func (s *shop) interruptOrders(publishers []*publisher) {
	awaitLocks := func(condition string, n int) {
		count := "SELECT count(*) FROM pg_locks WHERE relation = 'orders'::regclass AND " + condition
		system.Await(s, "locks with "+condition, func() bool { return s.query(count) == strconv.Itoa(n) })
	}
	s.start(nil, "bash", "-c", `psql "$DATABASE_URL" -c 'LOCK orders; SELECT pg_sleep(600)'`)
	awaitLocks("mode = 'AccessExclusiveLock' AND granted", 1)
	for _, p := range publishers {
		s.beginOrder(p)
	}
	awaitLocks("NOT granted", len(publishers))
	s.restartDatabase()
	for _, p := range publishers {
		require.False(s, s.finishOrder(p), p.name)
	}
}

func (s *shop) sales() string { return strings.Join(s.sold, "\n") }

func (s *shop) ledger() string { return s.query("SELECT cents FROM ledger ORDER BY cents") }

func (s *shop) awaitLedger() {
	system.Await(s, "the consumer has booked the sales", func() bool {
		hasStarted := s.query("SELECT to_regclass('ledger')") != ""
		return hasStarted && s.ledger() == s.sales()
	})
	system.Await(s, "the table is empty", func() bool { return s.query("SELECT count(*) FROM millrace_outbox") == "0" })
}

// awaitAcks waits until each sale has been acked so many times.
func (s *shop) awaitAcks(times int) {
	acked := regexp.MustCompile(`\bACKED\b`) // a job that met a crash was NACKED first
	for _, id := range s.sold {
		system.Await(s, "the ack of order "+id, func() bool {
			return len(acked.FindAllString(s.shell("millrace trace sales --key order-"+id), -1)) == times
		})
	}
}

// invoices returns the argument of each call of the task.
func (s *shop) invoices() string {
	return s.shell(`millrace consume tasks.default --to end -f '%s\n' | grep -oE '"args": ?\[[0-9]+' | grep -oE '[0-9]+'`)
}
