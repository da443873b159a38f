package auth

import (
	"net/netip"
	"slices"
	"sync"

	"github.com/millrace-mq/millrace/internal/netutil"
	"github.com/millrace-mq/millrace/protocol/access"
)

// hostViews has the views of a user some of whose rules have a host. It is safe for concurrent use.
type hostViews struct {
	rules   []access.Rule           // all that concern the user
	ranges  map[string]netip.Prefix // by the host of a rule
	unknown *View
	anyHost func() *View

	// Ranges that share an address are nested, so the narrowest one decides which rules apply to that address.
	byRange sync.Map // *View by that netip.Prefix, which is invalid for an address outside all ranges
}

// viewWith builds a user's view from rules that all concern that user. If some rules name a host, the result is the
// view for an unknown address, and View.From gives the others.
func viewWith(u *User, origins map[string][]string, rules []access.Rule) *View {
	ranges := map[string]netip.Prefix{}
	for i := range rules {
		if host := rules[i].Host; host != "" {
			ranges[host] = netutil.HostRange(host)
		}
	}
	if len(ranges) == 0 {
		return newView(u, origins, rules)
	}
	h := &hostViews{rules: rules, ranges: ranges}
	// Of the rules with a host, only denials apply at an unknown address. anyHost takes only the allow rules, and so
	// shows what the user may do from at least some address.
	h.unknown = h.build(u, origins, func(r access.Rule) bool { return r.Deny })
	h.anyHost = sync.OnceValue(func() *View { return h.build(u, origins, func(r access.Rule) bool { return !r.Deny }) })
	return h.unknown
}

// build returns a view with all rules that have no host, and those with a host for which applies returns true.
func (h *hostViews) build(u *User, origins map[string][]string, applies func(access.Rule) bool) *View {
	rules := slices.DeleteFunc(slices.Clone(h.rules), func(r access.Rule) bool { return r.Host != "" && !applies(r) })
	v := newView(u, origins, rules)
	v.hosts = h
	return v
}

// From returns the user's rights at a client's address. The invalid address is unknown: of the rules with a host, every
// deny applies there, and no allow. Table.View returns that view. A nil view stays nil.
func (v *View) From(addr netip.Addr) *View {
	if v == nil || v.hosts == nil {
		return v
	}
	h := v.hosts
	if !addr.IsValid() {
		return h.unknown
	}
	addr = addr.Unmap().WithZone("")
	// Ranges that share an address are nested, so the narrowest one determines the rules, and is the key of the cache.
	var narrowest netip.Prefix
	for _, p := range h.ranges {
		if p.Bits() > narrowest.Bits() && p.Contains(addr) {
			narrowest = p
		}
	}
	view, ok := h.byRange.Load(narrowest)
	if !ok {
		applies := func(r access.Rule) bool { return h.ranges[r.Host].Contains(addr) }
		view, _ = h.byRange.LoadOrStore(narrowest, h.build(v.User, v.origins, applies))
	}
	return view.(*View)
}

// FromAnyHost returns an upper bound of the user's rights: of the rules with a host, every allow applies, and no deny.
func (v *View) FromAnyHost() *View {
	if v == nil || v.hosts == nil {
		return v
	}
	return v.hosts.anyHost()
}

// allRules returns the user's rules for all hosts.
func (v *View) allRules() []access.Rule {
	if v.hosts != nil {
		return v.hosts.rules
	}
	return v.rules
}
