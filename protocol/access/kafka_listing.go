package access

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strings"
	"unicode"
)

// maxListingProblems bounds the report on a listing.
const maxListingProblems = 100

// ParseACLListing returns one rule for each ACL in the output of kafka-acls.sh --list, and an error for each ACL that has
// none. It stops at a line of another form, which may be a damaged deny or the heading of another resource. It also
// stops after maxListingProblems errors, and after more ACLs than a broker can hold.
func ParseACLListing(in io.Reader) (rules []Rule, problems []error) {
	resourceLine := regexp.MustCompile("^Current ACLs for resource `ResourcePattern\\(resourceType=(\\w+), name=(.*), patternType=(\\w+)\\)`:$")
	entryLine := regexp.MustCompile(`^\(principal=(.*), host=(.*), operation=(\w+), permissionType=(\w+)\)$`)
	// Older releases of the tool print these forms, and the oldest have no pattern type.
	olderResourceLine := regexp.MustCompile("^Current ACLs for resource `(\\w+):(?:(LITERAL|PREFIXED):)?(.*)`:$")
	olderEntryLine := regexp.MustCompile(`^(.*) has (\w+) permission for operations: (\w+) from hosts: (.*)$`)
	var acl ACL
	stored := make(map[Rule]bool) // ACLs that differ only in their operation become one rule
	lines := bufio.NewScanner(in)
	number := 1
	for ; lines.Scan(); number++ {
		line := strings.TrimSpace(lines.Text())
		if line == "" || strings.HasPrefix(line, "ACLs for principal `") {
			continue
		}
		// The heading of a resource applies to the ACLs on the lines after it.
		if fields := resourceLine.FindStringSubmatch(line); fields != nil {
			acl = ACL{ResourceType: fields[1], Name: fields[2], PatternType: fields[3]}
			continue
		}
		if fields := olderResourceLine.FindStringSubmatch(line); fields != nil {
			acl = ACL{ResourceType: upperSnakeCase(fields[1]), Name: fields[3], PatternType: cmp.Or(fields[2], "LITERAL")}
			continue
		}
		fields := entryLine.FindStringSubmatch(line)
		if fields != nil {
			acl.Principal, acl.Host, acl.Operation, acl.Permission = fields[1], fields[2], fields[3], fields[4]
		} else if fields = olderEntryLine.FindStringSubmatch(line); fields != nil {
			acl.Principal, acl.Host = fields[1], fields[4]
			acl.Permission, acl.Operation = upperSnakeCase(fields[2]), upperSnakeCase(fields[3])
		}
		if fields == nil || acl.ResourceType == "" {
			return nil, append(problems, fmt.Errorf("line %d: %.100q is not a resource or one of its ACLs, as kafka-acls.sh --list prints them", number, line))
		}
		if rule, err := acl.Rule(); err != nil {
			problems = append(problems, fmt.Errorf("line %d: %w", number, err))
		} else {
			rules = append(rules, rule)
			stored[RuleKey(rule)] = true
		}
		if len(problems) == maxListingProblems {
			return nil, append(problems, fmt.Errorf("the lines after line %d were not checked", number))
		}
		if len(stored) > MaxRules {
			return nil, append(problems, fmt.Errorf("line %d: a broker holds at most %d rules", number, MaxRules))
		}
	}
	switch err := lines.Err(); {
	case errors.Is(err, bufio.ErrTooLong):
		problems = append(problems, fmt.Errorf("line %d is longer than %d bytes", number, bufio.MaxScanTokenSize))
	case err != nil:
		problems = append(problems, err)
	}
	return rules, problems
}

// upperSnakeCase turns DescribeConfigs into DESCRIBE_CONFIGS.
func upperSnakeCase(name string) string {
	var out strings.Builder
	var previous rune
	for _, r := range name {
		if unicode.IsLower(previous) && unicode.IsUpper(r) {
			out.WriteByte('_')
		}
		out.WriteRune(unicode.ToUpper(r))
		previous = r
	}
	return out.String()
}
