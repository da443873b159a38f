//go:build clients

package oracle

import (
	"flag"
	"fmt"
	"os"
	"testing"

	"github.com/stretchr/testify/require"
)

var recordKafka = flag.Bool("record", false, "write the answers of Apache Kafka to "+recordedAnswers)

func TestRecordKafka(t *testing.T) {
	if !*recordKafka {
		t.Skip("needs -record")
	}
	s := newSide(t, startKafka(t, findJDK(t, "kafka")), "states")
	var lines []byte
	settled := func() {} // Kafka reports an outcome only after its partitions have it
	s.eachAnswer(settled, func(question, answer string) { lines = fmt.Appendf(lines, "%s: %s\n", question, answer) })
	require.NoError(t, os.WriteFile(recordedAnswers, lines, 0o644))
}
