package httpapi

import "github.com/millrace-mq/millrace/protocol"

// noteRefusal counts messages that the API itself has refused, for the diagnosis of the topic's queues. A caller who
// has not logged in cannot change a diagnosis.
func (x *exchange) noteRefusal(messages uint64, p *problem) {
	if x.options.Guard != nil && x.credential == nil {
		return
	}
	host, err := x.broker.Host(x.publishContext())
	if err != nil { // the broker is stopping
		return
	}
	if code, known := p.wireCode(); known {
		host.NoteRefusal(x.r.PathValue("topic"), messages, &protocol.Error{Code: code, Detail: p.Detail})
	}
}

// noteRefusedSettlement records a problem for the diagnosis of the path's queue, because the server does not see what
// the API itself refuses. The request has been authorized.
func (x *exchange) noteRefusedSettlement(p *problem) {
	host, err := x.broker.Host(x.r.Context())
	if err != nil { // the broker is stopping, or the client has left
		return
	}
	if code, known := p.wireCode(); known {
		host.NoteRefusedSettlement(x.r.PathValue("topic"), x.r.PathValue("queue"), &protocol.Error{Code: code, Setting: p.Setting})
	}
}

// noteRefused reports a failed item of the batch for the diagnosis of the queue. It reports only the first, because
// each report searches the topic's queues, and no lost lease, because that is not a refusal.
func (b *settledBatch) noteRefused(x *exchange) {
	for _, r := range b.Results {
		if r.Error != nil && r.Error.Code != protocol.LeaseLost.Name() {
			x.noteRefusedSettlement(r.Error)
			return
		}
	}
}

// settlesJobs marks a route whose errors are refused settlements.
func settlesJobs(rt *route) { rt.settles = true }

// wireCode returns the protocol's code for the problem. known is false for a code that has no entry in statuses.
func (p *problem) wireCode() (_ protocol.Code, known bool) {
	for code := range statuses {
		if code.Name() == p.Code {
			return code, true
		}
	}
	return 0, false
}

// noteInvalid reports the lines that the API refused itself, and that the broker therefore never saw, for the diagnosis
// of the topic's queues. All are counted in one report, with the last error, because each report searches the topic's
// partitions.
func (b *batch) noteInvalid(x *exchange) {
	var messages uint64
	var last *problem
	for _, r := range b.results {
		if r.invalid {
			messages++
			last = r.Error
		}
	}
	if messages > 0 {
		x.noteRefusal(messages, last)
	}
}
