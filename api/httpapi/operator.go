package httpapi

import (
	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
)

// byOperator reports whether an admin is using the console or asking what is wrong. Such a request is served although
// the memory for clients is full. The user alone does not decide, because applications may run as an admin too.
func (x *exchange) byOperator() bool {
	switch x.r.URL.Path {
	case "/v1/login", "/v1/health", "/v1/stats":
	default:
		if x.clientName() != activity.ConsoleClient {
			return false
		}
	}
	if x.options.Guard == nil {
		return true
	}
	view, _ := x.view() // a removed user has none
	return view != nil && view.Allows(access.ResourceCluster, "", protocol.RightAdmin)
}
