package auth

import (
	"github.com/millrace-mq/millrace/internal/message/kafkaacl"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
)

// Operations returns which of Kafka's operations the user may perform on a resource, with the mark access.KafkaACL. It
// returns 0 if Rights says it all, because the user is an admin or none of its rules has that mark.
func (v *View) Operations(resource access.Resource, name string) access.Rights {
	if v == nil || v.operations == nil {
		return 0
	}
	return v.operations.Rights(resource, name) | access.KafkaACL
}

// addOperations evaluates the user's roles and rules a second time, as Kafka's operations.
func (v *View) addOperations(rules []access.Rule) {
	v.operations = &View{origins: v.origins}
	for on := range resources {
		v.operations.scopes[on].role = kafkaacl.Operations(on, v.scopes[on].role)
	}
	for i := range rules {
		if r := &rules[i]; about(r, v.User) {
			v.operations.scopes[r.Resource].addAs(r, kafkaacl.Covered(r))
		}
	}
	for _, on := range []access.Resource{access.ResourceTopic, access.ResourceCluster} {
		if v.operations.scopes[on].some&(kafkaacl.Alter|access.KafkaAlterConfigs) != 0 {
			v.scopes[on].some |= access.RightsOf(protocol.RightAlter) // for Some, a part of the right counts
		}
	}
	if v.createsAnyTopic() {
		everyTopic := &access.Rule{Match: access.MatchPrefix, Rights: access.KafkaACL | kafkaacl.Create}
		v.scopes[access.ResourceTopic].add(everyTopic)
	}
}

// createsAnyTopic reports whether the user has Kafka's Create on the cluster.
func (v *View) createsAnyTopic() bool {
	return v.Operations(access.ResourceCluster, "")&kafkaacl.Create != 0
}

// EditRule returns a table in which Kafka's operations of change are added to the rule that equals it apart from its
// rights, or removed from that rule. The rule exists while it has an operation.
//
// Errors: those of PutRule; BadRequest if the stored rule has no exact form as Kafka's operations.
func (t *Table) EditRule(change access.Rule, remove bool) (*Table, error) {
	if err := change.Check(); err != nil {
		return nil, err
	}
	if !kafkaacl.Marked(change.Rights) {
		return nil, &protocol.Error{Code: protocol.BadRequest, Detail: "rule: the rights " + change.Rights.String() + " are not Kafka's operations"}
	}
	rule := change
	rule.Rights = 0
	if i := t.ruleLike(&change); i >= 0 {
		rule = t.rules[i]
	}
	rights, err := kafkaacl.Edit(rule, change.Rights, remove)
	switch {
	case err != nil:
		return nil, err
	case rights == rule.Rights:
		return t, nil
	case rights == 0:
		return t.DeleteRule(rule)
	}
	rule.Rights = rights
	return t.PutRule(rule)
}
