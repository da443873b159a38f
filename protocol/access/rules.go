package access

import (
	"strings"

	"github.com/millrace-mq/millrace/protocol"
)

// MaxBatch bounds the rules of one message. Its bytes usually limit it first.
const MaxBatch = 4096

// HostRule is a rule with its host, which the layout of access.Rule lacks.
type HostRule struct {
	Host string // an IP address or a CIDR range; empty = any
	Rule Rule
}

// Batch returns as many of the first rules as fit one message, and at least one.
func Batch(rules []Rule) (items []HostRule) {
	const fixedBytes = 12
	size := 0
	for _, r := range rules {
		size += fixedBytes + len(r.Name) + len(r.Pattern) + len(r.Host)
		if len(items) == MaxBatch || len(items) > 0 && size > protocol.MaxControlBody {
			break
		}
		items = append(items, HostRule{Host: r.Host, Rule: r})
	}
	return items
}

// Rules undoes Batch.
func Rules(items []HostRule) []Rule {
	rules := make([]Rule, len(items))
	for i, item := range items {
		rules[i] = item.Rule
		rules[i].Host = item.Host
	}
	return rules
}

// Action is what a change does to the stored rules that differ from its rule only in their rights.
type Action uint8

// The actions.
const (
	Add        Action = iota // adds the rights, and keeps the others
	Remove                   // removes the rights from the rule of their kind, native or kafka:
	RemoveACLs               // removes Kafka's operations, also from a native rule, which Kafka's tools list as ACLs
	Replace                  // leaves exactly these rights
	Delete                   // removes all rights, and fails if there is no rule
)

// RuleChange changes several rules at once, or none of them.
//
//wire:message label=RULE_CHANGE
type RuleChange struct {
	Action Action     // 0 = add the rights, 1 = remove them, 2 = remove Kafka's operations and keep the others, 3 = replace the rule, 4 = delete it
	Items  []HostRule `wire:"max=MaxBatch"`
}

// RulePage is one page of rules, including those with a host.
//
//wire:message label=RULE_LIST reply
type RulePage struct {
	More  bool       // another page follows
	Items []HostRule `wire:"max=MaxBatch"`
}

// HostCheck is a RuleCheck for a client at an address.
//
//wire:message label=RULE_CHECK
type HostCheck struct {
	Host  string    // an IP address
	Check RuleCheck `wire:"name=rulecheck"`
}

// ListRules returns all rules of a broker. ask sends one RULE_LIST.
//
// Pages are found by position, so a deletion between two would hide a rule. Each page therefore repeats the last rule
// of the one before, and if that has moved, the list is read again from an earlier position.
func ListRules(ask func(from *RuleList, page *RulePage) error) (all []Rule, _ error) {
	for {
		from := max(len(all)-1, 0)
		var reply RulePage
		if err := ask(&RuleList{Skip: uint32(from)}, &reply); err != nil {
			return nil, err
		}
		page := Rules(reply.Items)
		if len(all) > 0 && (len(page) == 0 || page[0] != all[from]) {
			all = all[:len(all)/2]
			continue
		}
		all = append(all[:from], page...)
		// A page with only the repeated rule also ends the list, because it would be requested again and again.
		if !reply.More || len(page) <= 1 {
			return all, nil
		}
	}
}

// IsRevocation reports whether a rule revokes the certificates that it names.
//
// A denial of write that names a certificate exactly revokes it, whatever its subject. A pattern does so only for
// everyone. The pattern * only stops gateways, or no client could connect.
func IsRevocation(r *Rule) bool {
	if r.Resource != ResourceCertificate || !r.Deny || !r.Rights.Has(protocol.RightWrite) {
		return false
	}
	return r.Match == MatchExact || r.Subject == SubjectEveryone && strings.Trim(r.Pattern, "*") != ""
}
