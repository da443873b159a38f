package wire

import "github.com/millrace-mq/millrace/protocol"

// CheckFilter refuses a spec with a filter if the broker does not know filters. Its own refusal would blame the
// dead-letter topic.
func (c *Conn) CheckFilter(spec *protocol.SubscriptionSpec) error {
	if spec.Match == "" || c.Hello.Features&protocol.FeatureFilters != 0 {
		return nil
	}
	return &protocol.Error{Code: protocol.Unsupported, Detail: "this broker has no filters for queues", Setting: "match",
		Hint: "upgrade every node to a release after 0.6.0"}
}

// checkFilter is Conn.CheckFilter for the spec in a request, if it has one.
func (r *request) checkFilter(c *Conn) error {
	var spec protocol.SubscriptionSpec
	if r.op == protocol.OpSubscriptionCreate && spec.Decode(r.payload) == nil {
		return c.CheckFilter(&spec)
	}
	return nil
}
