package cronstate

import (
	"fmt"
	"regexp"
	"strings"
	"sync"
	"time"
	_ "time/tzdata" // for hosts and containers without a time zone database
)

var (
	// zoneName matches Area/Location. It excludes Local, abbreviations, and files that only some hosts have.
	zoneName = regexp.MustCompile(`^[A-Z][A-Za-z]*(/[A-Z][A-Za-z0-9_+-]*){1,2}$`)
	// zoneStart matches the start of a name, an abbreviation or an offset, and of a weekday.
	zoneStart = regexp.MustCompile(`^([A-Za-z]{2,}|[+-])`)
	// zones caches the zones that exist, by name. The database bounds it.
	zones sync.Map
)

// loadZone returns the time zone with an IANA name, or UTC for "". Zones are cached, because many schedules share one.
func loadZone(name string) (*time.Location, error) {
	if name == "" || strings.EqualFold(name, "UTC") || strings.EqualFold(name, "GMT") || name == "Etc/UTC" {
		return time.UTC, nil
	}
	if zone, ok := zones.Load(name); ok {
		return zone.(*time.Location), nil
	}
	if !zoneName.MatchString(name) {
		return nil, fmt.Errorf("time zone %.100q is not UTC or an IANA name such as Europe/Berlin; abbreviations, offsets and Local are ambiguous", name)
	}
	zone, err := time.LoadLocation(name)
	if err != nil {
		return nil, fmt.Errorf("unknown time zone %.100q; use an IANA name such as America/New_York", name)
	}
	zones.Store(name, zone)
	return zone, nil
}
