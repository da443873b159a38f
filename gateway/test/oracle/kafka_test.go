//go:build clients

package oracle

import (
	"fmt"
	"testing"
)

// TestBesideKafka has everything that needs Apache Kafka, so that it starts once.
func TestBesideKafka(t *testing.T) {
	t.Parallel()
	kafka := startKafka(t, findJDK(t, "kafka"))
	// First, because MirrorMaker would copy the topics of the scenarios.
	t.Run("move", func(t *testing.T) { testMove(t, kafka) })
	t.Run("scenarios", func(t *testing.T) {
		gateway := startStandalone(t)
		for i, sc := range scenarios() {
			t.Run(sc.name, func(t *testing.T) {
				t.Parallel()
				sc.compare(t, fmt.Sprintf("scenario%03d", i), kafka, gateway)
			})
		}
	})
}
