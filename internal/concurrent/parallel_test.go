package concurrent_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/concurrent"
)

func TestErrorsBoundsConcurrencyAndKeepsOrder(t *testing.T) {
	results := []error{errors.New("a"), nil, errors.New("b"), nil, errors.New("c")}
	for workers, rounds := range map[int]time.Duration{0: 5, 1: 5, 2: 3, 5: 1, 9: 1} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			require.Equal(t, results, concurrent.Errors(results, workers, func(err error) error { time.Sleep(time.Second); return err }))
			require.Equal(t, rounds*time.Second, time.Since(began), "%d workers", workers)
		})
	}
}
