package httpapi

import "github.com/millrace-mq/millrace/protocol"

// noteRefusal counts a publish that the API itself has refused, for the diagnosis of the topic's queues. A caller who
// has not logged in cannot change a diagnosis.
func (x *exchange) noteRefusal(p *problem) {
	if x.options.Guard != nil && x.credential == nil {
		return
	}
	host, err := x.broker.Host(x.publishContext())
	if err != nil { // the broker is stopping
		return
	}
	for code := range statuses {
		if code.Name() == p.Code {
			host.NoteRefusal(x.r.PathValue("topic"), 1, &protocol.Error{Code: code, Detail: p.Detail})
			return
		}
	}
}

func (b *batch) noteInvalid(x *exchange) {
	for _, r := range b.results {
		if r.invalid {
			x.noteRefusal(r.Error)
		}
	}
}
