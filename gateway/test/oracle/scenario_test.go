package oracle

import (
	"maps"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A scenario runs once on Kafka and once on the gateway, and notes what a client sees. The notes must be equal,
// unless the scenario names a row of the manual. Then they must be exactly those given here.
type scenario struct {
	name string
	run  func(*side)

	row     string // the beginning of a row in the manual's tables of missing features and differences
	kafka   string
	gateway string
}

func scenarios() []scenario {
	return slices.Concat(topicScenarios, descriptionScenarios, configScenarios, produceScenarios, fetchScenarios, shareDeliveryScenarios,
		offsetScenarios, groupScenarios, consumerScenarios, shareAdminScenarios, transactionScenarios(), featureScenarios)
}

// unobserved has the rows of the manual that no scenario can show, with the reason.
var unobserved = map[string]string{
	"ACLs for a host":                       "the compared gateway has no authentication; see package acltest",
	"OAUTHBEARER":                           "the compared gateway has no authentication",
	"the age of a message":                  "needs the periodic retention of both servers, and the absence of a deletion",
	"offsets of an empty group":             "Kafka keeps them for at least a minute",
	"a change to topics, or a member's":     "depends on how long a request takes",
	"the append time in a Produce response": "the two times are often the same millisecond",
	"a replication factor of 2":             "the compared servers have one node; testMove stops one of three",
	"the log start offset in a Produce":     "depends on the age of the gateway's cache",
}

// kafkaRuns is how often a scenario may run on Kafka. Kafka answers many requests before all of its parts have applied
// them, so it has more than one correct result. The gateway runs once, and must give one of them.
const kafkaRuns = 3

// compare runs the scenario. Its topic and its group are called id.
func (sc scenario) compare(t *testing.T, id string, kafka, gateway endpoint) {
	notes := func(server string, e endpoint, id string) string {
		t.Log("on", server)
		s := newSide(t, e, id)
		s.kafka = kafka
		sc.run(s)
		require.NotEmpty(t, s.notes)
		text := strings.ReplaceAll(strings.Join(s.notes, "; "), id, "ID")
		t.Log(text)
		return text
	}
	onKafka := notes("Kafka", kafka, id)
	onGateway := notes("the gateway", gateway, id)

	expected := onGateway
	if sc.row != "" {
		expected = sc.kafka
	}
	for run := 1; run < kafkaRuns && onKafka != expected; run++ {
		// The new name has the same length, because some scenarios depend on sizes.
		onKafka = notes("Kafka again", kafka, strconv.Itoa(run)+id[1:])
	}

	if sc.row == "" {
		require.Equal(t, onKafka, onGateway, "fix the gateway, or list the difference in the manual")
		return
	}
	require.NotEqual(t, onKafka, onGateway, "the difference is gone: remove %q here and in the manual", sc.row)
	assert.Equal(t, sc.kafka, onKafka, "on Kafka")
	assert.Equal(t, sc.gateway, onGateway, "on the gateway")
}

// manualRows returns the first cell of each row in the tables of missing features and differences.
func manualRows(t *testing.T) (rows []string) {
	_, tables, found := strings.Cut(readFile(t, repository+"docs/applications/kafka.md"), "\n## Features that are not offered\n")
	require.True(t, found)
	for line := range strings.Lines(tables) {
		switch {
		case strings.HasPrefix(line, "|-"):
			rows = rows[:len(rows)-1] // the header
		case strings.HasPrefix(line, "|"):
			rows = append(rows, strings.TrimSpace(strings.Split(line, "|")[1]))
		}
	}
	return rows
}

func TestAcceptedDifferencesAreThoseOfTheManual(t *testing.T) {
	accepted := slices.Collect(maps.Keys(unobserved))
	for _, sc := range scenarios() {
		assert.Equal(t, sc.row != "", sc.kafka != sc.gateway, "%s: a difference has a row and two results", sc.name)
		if sc.row != "" {
			accepted = append(accepted, sc.row)
		}
	}
	rows := manualRows(t)
	covered := map[string]bool{}
	for _, beginning := range accepted {
		matches := 0
		for _, row := range rows {
			if strings.HasPrefix(row, beginning) {
				covered[row] = true
				matches++
			}
		}
		assert.Equal(t, 1, matches, "rows of the manual that begin with %q", beginning)
	}
	for _, row := range rows {
		assert.True(t, covered[row], "no scenario shows the manual's row %q", row)
	}
}
