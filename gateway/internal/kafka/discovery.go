package kafka

import (
	"context"
	"slices"
	"sync"

	"github.com/cespare/xxhash/v2"

	"github.com/millrace-mq/millrace/internal/concurrent"
)

// This file keeps a list of gateways that changes while they run (Config.Discover).

// The broker IDs of discovered gateways. They lie above the made-up IDs from firstUnlisted, and below those that Java's
// client gives its connections to coordinators, which are the largest int32 minus a broker's ID.
const (
	firstDiscovered = 10_000
	discoveredIDs   = 1_000_000_000
)

// discovered returns the gateways of Config.Discover and this one. Those in known keep their state.
//
// An ID comes from the address and not from the position in the list. Clients keep their connections by ID, so it must
// be the same in all gateways, and stay when others join or leave.
func (g *gateways) discovered(known []*gateway) (all []*gateway) {
	addrs := slices.Concat(g.discover(), []string{g.advertise})
	slices.Sort(addrs)
	for _, addr := range slices.Compact(addrs) {
		n, err := parseNode(firstDiscovered+int32(xxhash.Sum64String(addr)%discoveredIDs), addr)
		if err != nil {
			continue // no client could connect to it
		}
		for slices.ContainsFunc(all, func(other *gateway) bool { return other.id == n.id }) {
			n.id++
		}
		if i := slices.IndexFunc(known, func(old *gateway) bool { return old.node == n }); i >= 0 {
			all = append(all, known[i])
			continue
		}
		all = append(all, &gateway{node: n, addr: addr, self: addr == g.advertise})
	}
	return all
}

// keepDiscovering updates the list until ctx ends, and starts the probes of each new gateway.
func (g *gateways) keepDiscovering(ctx context.Context, running *sync.WaitGroup) {
	for concurrent.Sleep(ctx, probeInterval) == nil {
		known := g.all()
		all := g.discovered(known)
		added := slices.DeleteFunc(slices.Clone(all), func(other *gateway) bool { return slices.Contains(known, other) })
		for _, other := range added {
			other.down.Store(true) // a node joins its cluster before its gateway listens
		}
		g.listed.Store(&all)
		for _, other := range added {
			running.Go(func() { g.keepChecking(ctx, other) })
		}
	}
}
