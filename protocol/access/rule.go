package access

import (
	"fmt"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/internal/netutil"
	"github.com/millrace-mq/millrace/protocol"
)

// Limits of users, tokens and rules.
const (
	MaxUsers     = 10_000 // of a broker
	MaxTokens    = 16     // of a user
	MaxTokenID   = 32     // bytes
	MaxPattern   = protocol.MaxGroup
	MaxPrincipal = MaxPattern // bytes of a user name
)

// Roles is a set of roles. A user's rights are those of their roles and allow rules, minus those of their deny
// rules.
type Roles uint8

// The roles. None of them covers topics whose names begin with an underscore, except RoleAdmin.
const (
	RoleAdmin    Roles = 1 << iota // all rights; deny rules do not apply
	RoleProducer                   // write, create and describe all topics; write and describe all transactional IDs
	RoleConsumer                   // read and describe all topics; read, create, delete and describe all groups
	RoleReadOnly                   // read and describe all topics, describe groups, transactional IDs and the cluster

	allRoles = RoleAdmin | RoleProducer | RoleConsumer | RoleReadOnly
)

var roleNames = [...]string{"admin", "producer", "consumer", "read-only"}

// String returns the role names separated by commas, or "none".
func (r Roles) String() string { return bitNames(uint64(r), roleNames[:], "none") }

// ParseRoles parses role names separated by commas. "none" and "" are the empty set.
func ParseRoles(text string) (Roles, error) {
	if text == "" {
		return 0, nil
	}
	n, err := parseBits(text, roleNames[:], "none", "role")
	return Roles(n), err
}

// Rights is a set of rights: bit n is Right n.
type Rights uint16

// AllRights is every right that a rule can name.
const AllRights = Rights(1<<protocol.RightRead | 1<<protocol.RightWrite | 1<<protocol.RightCreate | 1<<protocol.RightAlter | 1<<protocol.RightDelete | 1<<protocol.RightDescribe | 1<<protocol.RightAdmin)

// RightsOf is the set of the rights given.
func RightsOf(list ...protocol.Right) (set Rights) {
	for _, r := range list {
		set |= 1 << r
	}
	return set
}

// Has reports whether the right is in the set.
func (s Rights) Has(r protocol.Right) bool { return s&(1<<r) != 0 }

// rightNames are those of Right.String, by number; the first two are no rights that a rule names.
var rightNames = [...]string{"", "", "read", "write", "create", "alter", "delete", "describe", "admin"}

// String returns the names of the rights separated by commas, or "all".
func (s Rights) String() string {
	if s&KafkaACL != 0 {
		return kafkaPrefix + bitNames(uint64(s&^KafkaACL), operationNames[:], "none")
	}
	if s == AllRights {
		return "all"
	}
	return bitNames(uint64(s), rightNames[:], "none")
}

// ParseRights parses names of rights separated by commas, or "all".
func ParseRights(text string) (Rights, error) {
	if names, ok := strings.CutPrefix(text, kafkaPrefix); ok {
		n, err := parseBits(names, operationNames[:], "", "operation")
		return Rights(n) | KafkaACL, err
	}
	if text == "all" {
		return AllRights, nil
	}
	n, err := parseBits(text, rightNames[:], "", "right")
	return Rights(n), err
}

// bitNames formats a bit set as a comma-separated list, in which names[i] is the name of bit i. Bits without a name are
// shown together as unknown(0x…), so that they are not hidden. An empty set gives the word none.
func bitNames(n uint64, names []string, none string) string {
	var list []string
	for i, name := range names {
		if n&(1<<i) != 0 && name != "" {
			list = append(list, name)
			n &^= 1 << i
		}
	}
	if n != 0 {
		list = append(list, fmt.Sprintf("unknown(0x%x)", n))
	}
	if len(list) == 0 {
		return none
	}
	return strings.Join(list, ",")
}

// parseBits parses a comma-separated list of names into a bit set, in which names[i] is bit i. The word none gives 0.
//
// Errors: BadRequest, with the valid names as its hint.
func parseBits(text string, names []string, none, what string) (n uint64, err error) {
	if text == none && none != "" {
		return 0, nil
	}
next:
	for word := range strings.SplitSeq(text, ",") {
		for i, name := range names {
			if name != "" && strings.TrimSpace(word) == name {
				n |= 1 << i
				continue next
			}
		}
		known := strings.Join(strings.Fields(strings.Join(names, " ")), ", ")
		return 0, &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("unknown %s %q", what, word), Hint: "valid values: " + known}
	}
	return n, nil
}

// Resource is the kind of object that a right applies to.
type Resource uint8

// The resources.
const (
	ResourceTopic   Resource = 0 // by its name
	ResourceGroup   Resource = 1 // a consumer group or a queue's subscription, by its name
	ResourceCluster Resource = 2 // the broker as a whole; it has no name

	ResourceTransaction Resource = 3 // a transactional ID
	ResourceCertificate Resource = 4 // a common name; with the right write, a gateway can log in clients that have it
)

var resourceNames = [...]string{"topic", "group", "cluster", "transaction", "certificate"}

// String names the resource.
func (r Resource) String() string { return nameOf(uint8(r), resourceNames[:], "resource") }

// Match is how the pattern of a rule is compared with a name.
type Match uint8

// The ways to match.
const (
	MatchExact  Match = 0
	MatchPrefix Match = 1
	MatchGlob   Match = 2 // * stands for any characters, ? for one
)

var matchNames = [...]string{"exact", "prefix", "glob"}

// String names the way.
func (m Match) String() string { return nameOf(uint8(m), matchNames[:], "match") }

// Subject is the kind of principal that a rule applies to.
type Subject uint8

// The kinds of subjects.
const (
	SubjectUser     Subject = 0 // the named user
	SubjectRole     Subject = 1 // who has the role of that name
	SubjectEveryone Subject = 2 // every authenticated user; it has no name
)

var subjectNames = [...]string{"user", "role", "everyone"}

// String names the kind.
func (s Subject) String() string { return nameOf(uint8(s), subjectNames[:], "subject") }

func nameOf(n uint8, names []string, what string) string {
	if int(n) < len(names) {
		return names[n]
	}
	return what + "(" + strconv.Itoa(int(n)) + ")"
}

// ValidUser checks the name of a user: 1 to 255 bytes of UTF-8, without control characters or surrounding spaces. That
// includes distinguished names and URIs. The name * is reserved, because it means everyone in Kafka's ACLs.
func ValidUser(name string) error {
	var problem string
	switch {
	case name == "":
		return &protocol.Error{Code: protocol.BadName, Detail: "user name is empty"}
	case len(name) > MaxPrincipal:
		return &protocol.Error{Code: protocol.BadName, Detail: fmt.Sprintf("user name has %d bytes", len(name)), Actual: uint64(len(name)), Limit: MaxPrincipal, Setting: "user_name"}
	case name == "*":
		problem = "is reserved"
	case !utf8.ValidString(name):
		problem = "is not UTF-8"
	case strings.ContainsFunc(name, isControl):
		problem = "has a control character"
	case strings.TrimSpace(name) != name:
		problem = "begins or ends with a space"
	default:
		return nil
	}
	return &protocol.Error{Code: protocol.BadName, Detail: fmt.Sprintf("user name %q %s", name, problem)}
}

// isControl reports whether a character would break a line, reorder it, or make two names look the same.
func isControl(r rune) bool {
	const byteOrderMark, zeroWidthSpace = 0xFEFF, 0x200B
	return r == byteOrderMark || r == zeroWidthSpace || unicode.In(r, unicode.Cc, unicode.Bidi_Control, unicode.Zl, unicode.Zp)
}

// Rule allows or denies rights.
//
//wire:message label=rule
type Rule struct {
	Deny     bool     // the rule denies
	Subject  Subject  `wire:"means=subject"` // the kind of subject
	Name     string   // of the user or role
	Resource Resource `wire:"means=resource"`
	Match    Match    `wire:"means=match"`
	Pattern  string   // matched against the topic or group name
	Rights   Rights   `wire:"means=rights"`

	// Host limits the rule to clients at an IP address or in a CIDR range; empty = any. AppendTo leaves it out.
	Host string `wire:"-"`
}

// Same reports whether the rules are equal apart from their rights.
func (m *Rule) Same(o *Rule) bool {
	a, b := *m, *o
	a.Rights, b.Rights = 0, 0
	return a == b
}

// Check refuses a rule that could never match.
func (m *Rule) Check() error {
	bad := func(format string, args ...any) error {
		return &protocol.Error{Code: protocol.BadRequest, Detail: "rule: " + fmt.Sprintf(format, args...)}
	}
	switch m.Subject {
	case SubjectUser:
		if err := ValidUser(m.Name); err != nil {
			return err
		}
	case SubjectRole:
		// Roles are bits, and exactly one must be set.
		if r, err := ParseRoles(m.Name); err != nil || r == 0 || r&(r-1) != 0 {
			return bad("%q is not a single role", m.Name)
		}
	case SubjectEveryone:
		if m.Name != "" {
			return bad("a rule for everyone takes no name")
		}
	default:
		return bad("%s", m.Subject)
	}
	switch {
	case m.Resource > ResourceCertificate || m.Match > MatchGlob:
		return bad("%s, %s", m.Resource, m.Match)
	case m.Resource == ResourceCluster && (m.Pattern != "" || m.Match != MatchExact):
		return bad("a rule for the cluster takes no name")
	case m.Resource != ResourceCluster && m.Pattern == "" && m.Match != MatchPrefix:
		return bad("empty name; to match all names use prefix \"\" or glob *")
	case len(m.Pattern) > MaxPattern:
		return &protocol.Error{Code: protocol.TooLarge, Detail: "pattern of a rule", Actual: uint64(len(m.Pattern)), Limit: MaxPattern, Setting: "pattern"}
	case strings.ContainsFunc(m.Pattern, func(r rune) bool { return r < 0x20 || r == 0x7F }):
		return bad("pattern %q has a control character", m.Pattern)
	case m.Host != "" && !netutil.HostRange(m.Host).IsValid():
		return bad("host %.100q is not an IP address or a range such as 10.0.0.0/8", m.Host)
	case m.Host != "" && m.Resource == ResourceCertificate:
		return bad("a rule for a certificate takes no host; give one to the rules of its user")
	case !utf8.ValidString(m.Pattern): // it would be stored as another pattern
		return bad("pattern %q is not UTF-8", m.Pattern)
	case !m.Rights.validFor(m.Resource):
		return bad("rights %s on a %s", m.Rights, m.Resource)
	}
	return nil
}

// String formats the rule, for example: allow user app topic prefix orders. read,describe.
func (m *Rule) String() string {
	effect := "allow"
	if m.Deny {
		effect = "deny"
	}
	words := []string{effect, m.Subject.String()}
	if strings.ContainsAny(m.Name, ` "`) {
		words = append(words, strconv.Quote(m.Name))
	} else if m.Name != "" {
		words = append(words, m.Name)
	}
	words = append(words, m.Resource.String())
	if m.Resource != ResourceCluster {
		words = append(words, m.Match.String(), fmt.Sprintf("%q", m.Pattern))
	}
	words = append(words, m.Rights.String())
	if m.Host != "" {
		words = append(words, "from", m.Host)
	}
	return strings.Join(words, " ")
}

// RuleList requests a page of rules, in the broker's order.
//
//wire:message label=RULE_LIST
type RuleList struct {
	Skip uint32 // the number of rules to skip
}

// RuleCheck checks whether the user in the key has a right.
//
//wire:message label=RULE_CHECK
type RuleCheck struct {
	Right    protocol.Right `wire:"means=right"`
	Resource Resource       `wire:"means=resource"`
	Name     string         // of the topic or group

	// Host is the client's IP address; empty = unknown. AppendTo leaves it out.
	Host string `wire:"-"`
}

// RuleCheckReply is the decision and its reason.
//
//wire:message label=RULE_CHECK reply
type RuleCheckReply struct {
	Allowed bool
	Reason  string
}
