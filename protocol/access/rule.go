package access

import (
	"encoding/binary"
	"fmt"
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/internal/base/bit"
	"github.com/millrace-mq/millrace/protocol"
)

// Limits of users, tokens and rules.
const (
	MaxUserName  = 100    // bytes
	MaxUsers     = 10_000 // of a broker
	MaxTokens    = 16     // of a user
	MaxRules     = 10_000 // of a broker
	MaxTokenID   = 32     // bytes
	MaxPattern   = protocol.MaxGroup
	maxRulesPage = 100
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

// bitNames writes the names of the bits of n, by their place in names.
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

// parseBits is the way back. Errors: BadRequest with the names that there are.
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

// ValidUser checks the name of a user: 1 to 100 of A–Z a–z 0–9 . _ - @.
func ValidUser(name string) error {
	bad := strings.ContainsFunc(name, func(r rune) bool {
		return r != '@' && r != '.' && r != '_' && r != '-' && (r < '0' || r > '9') && (r < 'A' || r > 'Z') && (r < 'a' || r > 'z')
	})
	switch {
	case name == "":
		return &protocol.Error{Code: protocol.BadName, Detail: "user name is empty"}
	case len(name) > MaxUserName:
		return &protocol.Error{Code: protocol.BadName, Detail: fmt.Sprintf("user name has %d bytes", len(name)), Actual: uint64(len(name)), Limit: MaxUserName, Setting: "user_name"}
	case bad:
		return &protocol.Error{Code: protocol.BadName, Detail: fmt.Sprintf("user name %q may contain only A-Z a-z 0-9 . _ - @", name)}
	}
	return nil
}

// Rule allows or denies rights. A rule replaces an earlier one that differs only in its rights.
//
//	deny u8 | subject u8 | name str | resource u8 | match u8 | pattern str | rights u16
type Rule struct {
	Deny     bool
	Subject  Subject
	Name     string // of user or role
	Resource Resource
	Match    Match
	Pattern  string
	Rights   Rights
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
	words := []string{effect, m.Subject.String(), m.Name, m.Resource.String()}
	if m.Resource != ResourceCluster {
		words = append(words, m.Match.String(), fmt.Sprintf("%q", m.Pattern))
	}
	words = append(words, m.Rights.String())
	return strings.Join(strings.Fields(strings.Join(words, " ")), " ")
}

// AppendTo appends the message to dst.
func (m *Rule) AppendTo(dst []byte) []byte {
	dst = protocol.AppendStr(append(dst, bit.Of[uint8](m.Deny), uint8(m.Subject)), m.Name)
	dst = protocol.AppendStr(append(dst, uint8(m.Resource), uint8(m.Match)), m.Pattern)
	return binary.BigEndian.AppendUint16(dst, uint16(m.Rights))
}

// Decode reads the message from src.
func (m *Rule) Decode(src []byte) error {
	c := protocol.FieldsOf(src)
	*m = ruleOf(&c)
	return c.Done("rule")
}

func ruleOf(c *protocol.Fields) Rule {
	return Rule{Deny: c.U8() != 0, Subject: Subject(c.U8()), Name: c.Str(), Resource: Resource(c.U8()), Match: Match(c.U8()), Pattern: c.Str(), Rights: Rights(c.U16())}
}

// RuleList requests a page of rules, in the broker's order.
//
//	skip u32
type RuleList struct{ Skip uint32 }

// AppendTo appends the message to dst.
func (m *RuleList) AppendTo(dst []byte) []byte { return binary.BigEndian.AppendUint32(dst, m.Skip) }

// Decode reads the message from src.
func (m *RuleList) Decode(src []byte) error {
	c := protocol.FieldsOf(src)
	m.Skip = c.U32()
	return c.Done("ACL_LIST")
}

// RuleListReply is one page of rules. More is set if another follows.
//
//	more u8 | count u32 | count × ( rule )
type RuleListReply struct {
	More  bool
	Items []Rule
}

// Page fills the reply with rules from skip on, as many as a page holds.
func (m *RuleListReply) Page(all []Rule, skip uint32) {
	rest := all[min(uint64(skip), uint64(len(all))):]
	n := min(len(rest), maxRulesPage)
	m.Items, m.More = rest[:n], n < len(rest)
}

// AppendTo appends the message to dst.
func (m *RuleListReply) AppendTo(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint32(append(dst, bit.Of[uint8](m.More)), uint32(len(m.Items)))
	for i := range m.Items {
		dst = m.Items[i].AppendTo(dst)
	}
	return dst
}

// Decode reads the message from src.
func (m *RuleListReply) Decode(src []byte) error {
	c := protocol.FieldsOf(src)
	*m = RuleListReply{More: c.U8() != 0}
	for range protocol.Room(&m.Items, c.Count(maxRulesPage, 10)) {
		m.Items = append(m.Items, ruleOf(&c))
	}
	return c.Done("ACL_LIST reply")
}

// RuleCheck checks whether the user in the key has a right.
//
//	right u8 | resource u8 | name str
type RuleCheck struct {
	Right    protocol.Right
	Resource Resource
	Name     string
}

// AppendTo appends the message to dst.
func (m *RuleCheck) AppendTo(dst []byte) []byte {
	return protocol.AppendStr(append(dst, uint8(m.Right), uint8(m.Resource)), m.Name)
}

// Decode reads the message from src.
func (m *RuleCheck) Decode(src []byte) error {
	c := protocol.FieldsOf(src)
	*m = RuleCheck{Right: protocol.Right(c.U8()), Resource: Resource(c.U8()), Name: c.Str()}
	return c.Done("ACL_CHECK")
}

// RuleCheckReply is the decision and its reason.
//
//	allowed u8 | reason str
type RuleCheckReply struct {
	Allowed bool
	Reason  string
}

// AppendTo appends the message to dst.
func (m *RuleCheckReply) AppendTo(dst []byte) []byte {
	return protocol.AppendStr(append(dst, bit.Of[uint8](m.Allowed)), m.Reason)
}

// Decode reads the message from src.
func (m *RuleCheckReply) Decode(src []byte) error {
	c := protocol.FieldsOf(src)
	*m = RuleCheckReply{Allowed: c.U8() != 0, Reason: c.Str()}
	return c.Done("ACL_CHECK reply")
}
