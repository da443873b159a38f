package meta

// Zones are the zones of a cluster's members. As in placement, the nodes without a zone count as one zone.
type Zones struct {
	of    map[NodeID]string
	sizes map[string]int // members that are not being removed
}

// ZonesOf records the zone of each member, and counts the members of each zone. A node that is being removed is not
// counted, because it cannot take a replica.
func ZonesOf(nodes []Node) Zones {
	z := Zones{of: map[NodeID]string{}, sizes: map[string]int{}}
	for _, n := range nodes {
		z.of[n.ID] = n.Zone
		if !n.Removing {
			z.sizes[n.Zone]++
		}
	}
	return z
}

// Critical returns a zone whose loss would leave the voters without a majority, for a warning. It returns "" if there
// is none. It also returns "" if the cluster's zones allow no placement that survives the loss of each, since the
// operator could then not move anything.
func (z Zones) Critical(voters []Replica) string {
	// spare is how many voters may be lost, and room how many fit in the zones with at most that many in each.
	spare, room := (len(voters)-1)/2, 0
	for _, size := range z.sizes {
		room += min(size, spare)
	}
	if room < len(voters) {
		return ""
	}
	for _, r := range voters {
		zone, together := z.of[r.Node], 0
		for _, other := range voters {
			if z.of[other.Node] == zone {
				together++
			}
		}
		if together > spare && zone != "" {
			return zone
		}
	}
	return ""
}

// CriticalFor is Critical for a partition, which depends on its former replicas until its move has finished.
func (z Zones) CriticalFor(p *Partition) string {
	zone := z.Critical(p.Replicas)
	if zone == "" && p.Moving() {
		return z.Critical(p.Before)
	}
	return zone
}
