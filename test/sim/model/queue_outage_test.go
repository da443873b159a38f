package model

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestOnlyALateDeliveryExcusesALostJob(t *testing.T) {
	const visibility = 8 * time.Second
	granted := Event{Kind: Delivered, Worker: "w", Attempt: 1, Until: visibility}
	extended := Event{Kind: Extended, Until: 2 * visibility}
	lost := Event{Kind: LeaseLost, At: visibility}
	disconnected := Event{Kind: LeaseLost, At: reconnectGrace}
	for name, c := range map[string]struct {
		arrived time.Duration
		events  []Event
		excused bool
	}{
		"after the end of its lease":     {9 * time.Second, []Event{granted, lost}, true},
		"too late for an extension":      {3 * time.Second, []Event{granted, lost}, true},
		"in time":                        {time.Second, []Event{granted, lost}, false},
		"the connection ended the lease": {0, []Event{granted, disconnected}, false},
		"started late, but extended":     {5 * time.Second, []Event{granted, extended, lost}, false},
		"late, but reclaimed":            {5 * time.Second, []Event{granted, lost, granted}, false},
	} {
		r := &replay{Queue: &Queue{}}
		r.Visibility = visibility
		d := &Delivery{Worker: "w", Attempt: 1, At: c.arrived}
		assert.Equal(t, c.excused, r.arrivedTooLate(&job{events: c.events}, d), name)
	}
}
