package manage

import (
	"github.com/millrace-mq/millrace/protocol"
)

// A purge or a trim can spare what has arrived since its preview. A deletion or a seek cannot, and a rewind must not:
// replaying older jobs without the newer ones would leave their results in the wrong order. So these actions are
// counted again just before they run, and are refused if they have outgrown the preview.

// CheckConfirmed refuses an action that now affects more messages than the user has confirmed.
func CheckConfirmed(confirmed, now uint64) error {
	if now <= confirmed {
		return nil
	}
	return &protocol.Error{
		Code:   protocol.Fenced,
		Detail: "the request would now affect more messages than were confirmed, and was not applied",
		Actual: now, Limit: confirmed, Setting: "at_most",
		Hint: "preview it again, or leave out at_most to include whatever arrives",
	}
}
