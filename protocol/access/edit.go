package access

import (
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/protocol"
)

// This file changes a list of access rules. The broker and the offline commands share it.
//
// Rules that differ only in their rights form a pair: at most one has native rights, and one has Kafka's operations.
// Neither kind can express all of the other, so merging them would add or lose rights.

// MaxRules is the limit of a list.
const MaxRules = 50_000

// RuleKey returns what the rules of a pair have in common.
func RuleKey(r Rule) Rule {
	r.Rights = 0
	return r
}

// pair has the rights of the two rules with one RuleKey; 0 = no rule. Neither has the mark access.KafkaACL.
type pair struct{ native, kafka Rights }

func (p *pair) add(rights Rights) {
	if IsACL(rights) {
		p.kafka |= rights &^ KafkaACL
	} else {
		p.native |= rights
	}
}

func (p *pair) remove(rights Rights) {
	if IsACL(rights) {
		p.kafka &^= rights
	} else {
		p.native &^= rights
	}
}

// moveTo appends the pair's rules to a list, with the subject and resource of r. It empties the pair, so that a second
// call for the same pair adds nothing.
func (p *pair) moveTo(rules []Rule, r Rule) []Rule {
	if p.native != 0 {
		r.Rights = p.native
		rules = append(rules, r)
	}
	if p.kafka != 0 {
		r.Rights = p.kafka | KafkaACL
		rules = append(rules, r)
	}
	*p = pair{}
	return rules
}

// ApplyEdits returns a new list with all of the changes. Stored rules keep their order, and new ones follow. The rules of a
// pair are adjacent.
//
// Errors: those of Rule.Check and withoutOperations; UnknownUser if Delete finds no rule; Quota; Unsupported.
func ApplyEdits(stored []Rule, action Action, changes []Rule) ([]Rule, error) {
	// Collect the stored rights of each rule that is changed, and apply the changes to them.
	pairs := make(map[Rule]*pair, len(changes))
	for _, r := range changes {
		pairs[RuleKey(r)] = &pair{}
	}
	for _, r := range stored {
		if p := pairs[RuleKey(r)]; p != nil {
			p.add(r.Rights)
		}
	}
	for _, r := range changes {
		if err := pairs[RuleKey(r)].change(action, r); err != nil {
			return nil, err
		}
	}
	// Rebuild the list. A changed rule keeps the position of the stored one, and a new rule is appended.
	next := make([]Rule, 0, len(stored)+len(changes))
	for _, r := range stored {
		if p := pairs[RuleKey(r)]; p != nil {
			next = p.moveTo(next, r)
		} else {
			next = append(next, r)
		}
	}
	for _, r := range changes {
		next = pairs[RuleKey(r)].moveTo(next, r)
	}
	// A list that is already above the limit may still be edited, as long as it does not grow.
	if len(next) > max(MaxRules, len(stored)) {
		return nil, &protocol.Error{Code: protocol.Quota, Detail: "rules", Actual: uint64(len(next)), Limit: MaxRules, Setting: "rules"}
	}
	return next, nil
}

// change applies one action to the pair of stored rules that differ from r only in their rights.
func (p *pair) change(action Action, r Rule) error {
	// Delete ignores the rights of r, so they need not be valid.
	if action == Delete {
		if *p == (pair{}) {
			return &protocol.Error{Code: protocol.UnknownUser, Detail: "no such rule: " + r.String()}
		}
		*p = pair{}
		return nil
	}
	if err := r.Check(); err != nil {
		return err
	}
	switch action {
	case Add:
		p.add(r.Rights)
	case Remove:
		p.remove(r.Rights)
	case RemoveACLs:
		if err := RequireACL(r.Rights); err != nil {
			return err
		}
		p.remove(r.Rights)
		return p.removeFromNative(r)
	case Replace:
		*p = pair{}
		p.add(r.Rights)
	default:
		return &protocol.Error{Code: protocol.Unsupported, Detail: fmt.Sprintf("action %d on rules", action)}
	}
	return nil
}

// removeFromNative takes the Kafka operations of change from the pair's native rule. Kafka's tools list a native rule
// as ACLs, and so expect to edit it. If that changes the rule, the result moves to the pair's Kafka rule.
func (p *pair) removeFromNative(change Rule) error {
	native := change
	native.Rights = p.native
	rights, err := withoutOperations(native, change.Rights)
	p.native = 0
	p.add(rights)
	return err
}

// DeniesFirst returns the rules with the denials before the others. When they are added in several steps, a failure in
// between then leaves nothing allowed that the whole list would deny.
func DeniesFirst(rules []Rule) []Rule {
	var denies, allows []Rule
	for _, r := range rules {
		if r.Deny {
			denies = append(denies, r)
		} else {
			allows = append(allows, r)
		}
	}
	return slices.Concat(denies, allows)
}
