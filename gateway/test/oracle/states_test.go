package oracle

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/gateway/internal/kafka"
	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// This file sends each request of a transactional producer in each state of its ID.

// recordedAnswers has those of Apache Kafka. TestRecordKafka writes it.
const recordedAnswers = "testdata/transaction-states.txt"

// idStates each take a producer that was just initialized.
var idStates = []struct {
	name  string
	reach func(*transactor)
}{
	{"unknown", func(p *transactor) { p.id += "-unknown" }},
	{"empty", func(*transactor) {}},
	{"open", (*transactor).open},
	{"committed", func(p *transactor) { p.transact(true) }},
	{"aborted", func(p *transactor) { p.transact(false) }},
	{"committed without an answer", func(p *transactor) { p.transactUnanswered(true) }},
	{"aborted without an answer", func(p *transactor) { p.transactUnanswered(false) }},
	{"initialized without an answer", func(p *transactor) { p.must(p.clone().init(time.Minute)) }},
	{"next one open", func(p *transactor) {
		later := p.transactUnanswered(true)
		later.open()
		p.sequence = later.sequence
	}},
	{"timed out", func(p *transactor) {
		p.must(p.init(time.Millisecond))
		p.must(p.add(0)[0])
		p.awaitState("CompleteAbort")
	}},
	{"replaced", func(p *transactor) {
		p.open()
		p.must(p.restart())
	}},
	{"wrong producer ID", func(p *transactor) {
		p.open()
		p.producer += 1 << 32
		p.sequence = 0
	}},
	{"future epoch", func(p *transactor) {
		p.open()
		p.epoch += 5
		p.sequence = 0
	}},
}

var producerRequests = []struct {
	name string
	send func(*transactor) any
}{
	{"InitProducerId of a new process", func(p *transactor) any { return p.restart() }},
	{"InitProducerId", func(p *transactor) any { return p.init(time.Minute) }},
	{"AddPartitionsToTxn", func(p *transactor) any { return p.add(0)[0] }},
	{"AddOffsetsToTxn", func(p *transactor) any { return p.addOffsets() }},
	{"TxnOffsetCommit", func(p *transactor) any { return p.sendOffset("", -1, 0, 0) }},
	{"Produce", func(p *transactor) any { return p.send("a") }},
	{"Produce after a gap", func(p *transactor) any {
		p.sequence += 5
		return p.send("a")
	}},
	{"Produce outside the transaction", func(p *transactor) any { return p.sendWith(0, "a") }},
	{"commit", func(p *transactor) any { return p.finish(true) }},
	{"abort", func(p *transactor) any { return p.finish(false) }},
	{"DescribeTransactions", func(p *transactor) any { return p.state() }},
	{"ListTransactions", func(p *transactor) any { return strings.ReplaceAll(p.listed(), p.group, "ID") }},
}

func (p *transactor) clone() *transactor { return new(*p) }

func (p *transactor) open() { p.must(p.write("a")) }

func (p *transactor) transact(commit bool) { *p = *p.transactUnanswered(commit) }

// transactUnanswered leaves p as if it had missed the answer to EndTxn, and returns the producer that got it.
func (p *transactor) transactUnanswered(commit bool) *transactor {
	p.open()
	later := p.clone()
	p.must(later.finish(commit))
	p.awaitState("Complete")
	return later
}

// restart initializes another producer with the same ID.
func (p *transactor) restart() code {
	next := p.clone()
	next.producer, next.epoch = -1, -1
	return next.init(time.Minute)
}

func (p *transactor) state() string { return strings.Fields(p.describeTransaction(p.id))[0] }

func (p *transactor) awaitState(prefix string) {
	system.Await(p.t, "the state "+prefix, func() bool { return strings.HasPrefix(p.state(), prefix) })
}

// eachAnswer calls f with the answer to each request in each state. Each has its own transactional ID and group. settle
// waits until the partition has the outcomes that the coordinator reports.
func (s *side) eachAnswer(settle func(), f func(question, answer string)) {
	s.create(1)
	s.publish("first")
	s.transactor(explicit)
	for _, d := range []dialect{explicit, implicit} {
		for _, state := range idStates {
			for _, request := range producerRequests {
				question := fmt.Sprintf("%s, %s, %s", d.name, state.name, request.name)
				s.group = question
				p := &transactor{side: s, dialect: d, id: question, producer: -1, epoch: -1}
				s.must(p.init(time.Minute))
				state.reach(p)
				settle()
				f(question, fmt.Sprint(request.send(p)))
			}
		}
	}
}

func TestAnswersInEachStateAreKafkas(t *testing.T) {
	want := map[string]string{}
	for line := range strings.Lines(readFile(t, recordedAnswers)) {
		question, answer, _ := strings.Cut(strings.TrimSpace(line), ": ")
		want[question] = answer
	}
	for _, d := range deliberateDifferences(t) {
		assert.Equal(t, want[d.question], d.kafka, d.question)
		assert.NotEqual(t, d.kafka, d.gateway, d.question)
		want[d.question] = d.gateway
	}
	testenv.Run(t, func(t *testing.T) {
		s := dialSide(t, startInVirtualTime(t), "states", memnet.Dial)
		s.eachAnswer(func() { testenv.Sleep(10 * time.Millisecond) }, func(question, answer string) {
			if answer != want[question] {
				t.Errorf("%s: got %s, want %s", question, answer, want[question])
			}
			delete(want, question)
		})
	})
	require.Empty(t, want, "these were not asked")
}

type difference struct{ question, kafka, gateway string }

// deliberateDifferences reads the manual's table of them.
func deliberateDifferences(t *testing.T) (list []difference) {
	for line := range strings.Lines(readFile(t, repository+"docs/applications/kafka.md")) {
		cells := strings.Split(strings.Trim(line, "| \n"), " | ")
		for _, d := range []dialect{explicit, implicit} {
			if cells[0] != d.name {
				continue
			}
			for state := range strings.SplitSeq(cells[1], "; ") {
				list = append(list, difference{fmt.Sprintf("%s, %s, %s", d.name, state, cells[2]), cells[3], cells[4]})
			}
		}
	}
	return list
}

// startInVirtualTime runs a broker and a gateway on the in-memory network.
func startInVirtualTime(t *testing.T) endpoint {
	b := testenv.Start(t)
	l, err := memnet.Listen("127.0.0.1:0")
	require.NoError(t, err)
	addr := l.Addr().String()
	server, err := kafka.New(kafka.Config{Advertise: addr, Log: slog.New(slog.DiscardHandler),
		Broker: upstream.New(upstream.Config{Addr: b.Addr(), Dial: b.Dial})})
	require.NoError(t, err)
	served := make(chan error, 1)
	go func() { served <- server.Serve(l) }()
	t.Cleanup(func() {
		assert.NoError(t, server.Shutdown(context.Background()))
		assert.NoError(t, <-served)
	})
	return endpoint{addr: addr}
}
