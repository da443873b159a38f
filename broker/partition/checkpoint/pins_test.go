package checkpoint_test

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/partition/checkpoint"
)

// brokenState is a Host whose last rebuild has failed.
type brokenState struct{ checkpoint.Locked }

func (b brokenState) Lock() checkpoint.Locked { return b }
func (brokenState) ExpireIDs()                {}
func (brokenState) Unlock()                   {}
func (brokenState) Broken() error             { return errors.New("cannot rebuild") }

func TestABrokenStatePinsTheWholeLog(t *testing.T) {
	saver := checkpoint.NewSaver(nil, nil, nil, brokenState{})
	require.EqualValues(t, 1, saver.RecoveryPin(), "a compaction takes 0 for no pin")
}
