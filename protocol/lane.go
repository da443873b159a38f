package protocol

import (
	"fmt"

	"github.com/millrace-mq/millrace/internal/parse"
)

// Lane is a priority. A queue delivers higher lanes first, and each lane in offset order. Order is kept per key and
// lane. Stream readers see all lanes in log order.
type Lane uint8

// The lanes, highest first. The default is LaneNormal.
const (
	LaneCritical   Lane = 0
	LaneHigh       Lane = 1
	LaneNormal     Lane = 2
	LaneLow        Lane = 3
	LaneBackground Lane = 4

	Lanes Lane = 5 // the number of lanes
)

var laneNames = [Lanes]string{"critical", "high", "normal", "low", "background"}

// LaneWeights are each lane's share of 100 deliveries when all lanes have waiting messages and the subscription is
// not strict.
var LaneWeights = [Lanes]uint32{50, 25, 15, 7, 3}

// String names the lane.
func (l Lane) String() string {
	if l < Lanes {
		return laneNames[l]
	}
	return "lane(" + itoa(uint64(l)) + ")"
}

// ParseLane reads a lane's name.
func ParseLane(name string) (Lane, error) {
	for i, n := range laneNames {
		if n == parse.Word(name) {
			return Lane(i), nil
		}
	}
	return 0, &Error{Code: BadRequest, Detail: fmt.Sprintf("unknown priority %q; use critical, high, normal, low or background", name)}
}

// EffectiveLane is the frame's lane, or LaneNormal if it has none.
func (p *Prelude) EffectiveLane() Lane {
	if p.Flags&FlagLane == 0 {
		return LaneNormal
	}
	return p.Lane
}
