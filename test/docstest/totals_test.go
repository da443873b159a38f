//go:build clients

package docstest

import (
	"fmt"
	"io/fs"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

const groupsGuide = "docs/applications/groups.md"

// metering runs the guide's service for exact totals.
type metering struct {
	*shop
	program string
	rounds  int // in each, every tenant has used one unit
}

const tenants = 50

// TestManualExactTotals takes the service of the guide through the events that the guide lists.
func TestManualExactTotals(t *testing.T) {
	t.Parallel()
	m := &metering{shop: newShop(t, groupsGuide)}
	frame, err := fs.ReadFile(repository, "test/docstest/testdata/totals/meter.go")
	require.NoError(t, err)
	m.program = m.compile(outboxData+"newest", strings.Replace(string(frame), "// go totals\n", m.block("go totals"), 1))
	m.query(m.block("sql totals"))
	m.shell("millrace topics create usage -p 4")

	late := m.start(nil, m.program, "freezes")
	m.publish()
	m.awaitLog(late, "freezing")
	first := m.start(nil, m.program)
	m.awaitTotals("while the former owner is frozen before its transaction")
	late.Signal(t, syscall.SIGCONT)
	m.awaitLog(late, "after the freeze")
	require.Contains(t, late.Stderr.String(), "after the freeze: the stored offsets have changed")
	late.Stop(t)

	second := m.start(nil, m.program)
	for range 5 {
		m.publish()
	}
	m.awaitTotals("after a rebalance")

	m.publish()
	second.Kill()
	m.publish()
	m.awaitTotals("after a kill")

	// The frozen member has moved its offsets and added its units, but has not committed.
	m.whileInTransaction(func() { first.Signal(t, syscall.SIGSTOP) })
	second = m.start(nil, m.program)
	m.awaitTotals("while the former owner is frozen in a transaction")
	first.Signal(t, syscall.SIGCONT)
	m.publish()
	m.awaitTotals("after the former owner has woken up")

	m.query("CREATE TABLE old_totals AS TABLE totals; CREATE TABLE old_offsets AS TABLE offsets")
	m.shell("millrace topics set usage partitions=6 --allow-reorder")
	m.publish()
	m.awaitTotals("with added partitions")

	m.whileInTransaction(m.restartDatabase)
	m.awaitTotals("after a crash of the database")

	m.query("TRUNCATE offsets, totals; INSERT INTO totals TABLE old_totals; INSERT INTO offsets TABLE old_offsets")
	m.shell("for p in 4 5; do millrace groups seek totals usage/$p --to start --yes; done") // they have lost their rows
	m.publish()
	m.awaitTotals("after a restore of the database")

	m.shell("millrace topics rm usage --yes --dead-letters keep; millrace topics create usage -p 2")
	m.publish()
	m.awaitTotals("in a topic that was created again")

	const sumOfOffsets = "SELECT sum(next) FROM offsets"
	afterLetters := m.query(fmt.Sprint("SELECT sum(next) + ", tenants, " FROM offsets"))
	m.publishUnits("one")
	system.Await(m, "offsets after the dead letters", func() bool { return m.query(sumOfOffsets) == afterLetters })
	for _, member := range []*system.Process{first, second} {
		member.Signal(t, syscall.SIGTERM)
		require.Zero(t, member.Wait(t), "%s", &member.Stderr)
	}
	defer m.start(nil, m.program, "fixed").Stop(t)
	m.publish()
	m.awaitTotals("after a restart with a fixed handler")

	m.shell("millrace dlq redrive usage --group totals --yes")
	m.rounds++
	m.awaitTotals("after a redrive")
}

func (m *metering) publish() {
	m.rounds++
	m.publishUnits("1")
}

func (m *metering) publishUnits(units string) {
	const script = "seq %d | sed 's/.*/tenant-&:%s/' | millrace produce usage - --split-key : -q"
	m.shell(fmt.Sprintf(script, tenants, units))
}

func (m *metering) awaitLog(member *system.Process, text string) {
	system.Await(m, text, func() bool { return strings.Contains(member.Stderr.String(), text) })
}

func (m *metering) awaitTotals(when string) {
	exact := fmt.Sprint("SELECT count(*) FROM totals WHERE units = ", m.rounds)
	system.Await(m, "exact totals "+when, func() bool { return m.query(exact) == strconv.Itoa(tenants) })
}

// whileInTransaction publishes a round, and calls do while a member waits in the middle of its transaction.
func (m *metering) whileInTransaction(do func()) {
	awaitLock := func(condition string) {
		count := "SELECT count(*) FROM pg_locks WHERE relation = 'totals'::regclass AND " + condition
		system.Await(m, "a lock with "+condition, func() bool { return m.query(count) != "0" })
	}
	holder := m.start(nil, "bash", "-c", `exec psql "$DATABASE_URL" -c 'LOCK totals; SELECT pg_sleep(600)'`)
	awaitLock("mode = 'AccessExclusiveLock' AND granted")
	m.publish()
	awaitLock("NOT granted")
	do()
	if !holder.Exited() {
		m.query("SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'PgSleep'")
	}
}
