package wire

import (
	"fmt"

	"github.com/millrace-mq/millrace/protocol"
)

// Lane is the priority of a message in queues; the zero value is Normal. Package client documents it.
type Lane uint8

// The lanes; from the highest: Critical, High, Normal, Low, Background.
const (
	Normal Lane = iota
	Critical
	High
	Low
	Background
	Lanes = iota // the number of lanes
)

// lanes maps each Lane to its wire value, where 0 is the highest.
var lanes = [Lanes]protocol.Lane{
	Normal: protocol.LaneNormal, Critical: protocol.LaneCritical, High: protocol.LaneHigh, Low: protocol.LaneLow, Background: protocol.LaneBackground,
}

// LaneOf converts a wire value to a Lane. An unknown value is Normal.
func LaneOf(l protocol.Lane) Lane {
	for lane, number := range lanes {
		if number == l {
			return Lane(lane)
		}
	}
	return Normal
}

// Number returns the wire value. l must be a valid lane.
func (l Lane) Number() protocol.Lane { return lanes[l] }

// String names the lane.
func (l Lane) String() string {
	if int(l) < len(lanes) {
		return lanes[l].String()
	}
	return fmt.Sprintf("lane(%d)", uint8(l))
}
