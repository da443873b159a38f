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
	for code := range statuses {
		if code.Name() == p.Code {
			host.NoteRefusal(x.r.PathValue("topic"), messages, &protocol.Error{Code: code, Detail: p.Detail})
			return
		}
	}
}

// noteInvalid reports all invalid lines at once, because each report searches the topic's partitions.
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
