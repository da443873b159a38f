package access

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
