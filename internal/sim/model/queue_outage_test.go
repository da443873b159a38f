package model

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestOnlyALateDeliveryExcusesALostJob(t *testing.T) {
	const visibility = 8 * time.Second
	for name, c := range map[string]struct {
		arrived, lost time.Duration
		excused       bool
	}{
		"after the end of its lease":     {9 * time.Second, visibility, true},
		"too late for an extension":      {3 * time.Second, visibility, true},
		"in time":                        {time.Second, visibility, false},
		"the connection ended the lease": {0, reconnectGrace, false},
		"started late, but extended":     {5 * time.Second, 12 * time.Second, false},
	} {
		r := &replay{Queue: &Queue{}}
		r.Visibility = visibility
		j := &job{events: []Event{
			{Kind: Delivered, Worker: "w", Attempt: 1, Until: visibility},
			{Kind: LeaseLost, At: c.lost},
		}}
		assert.Equal(t, c.excused, r.arrivedTooLate(j, &Delivery{Worker: "w", Attempt: 1, At: c.arrived}), name)
	}
}
