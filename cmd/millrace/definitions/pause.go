package definitions

import (
	"context"
	"fmt"

	"github.com/millrace-mq/millrace/internal/parse"
)

// keyPaused is a key of queues and schedules. Without it a pause stays as it is, whatever the revision, because it is
// usually an operator's.
const keyPaused = "paused"

// pause is the value of keyPaused.
type pause struct{ isNamed, isOn bool }

func readPause(text string) (pause, error) {
	isOn, err := parse.Bool(text)
	if err != nil {
		return pause{}, fmt.Errorf("%s = %q: %w", keyPaused, text, err)
	}
	return pause{true, isOn}, nil
}

func pauseChange(isOn bool) change {
	if isOn {
		return change{setting: keyPaused, before: "no", after: "yes"}
	}
	return change{setting: keyPaused, before: "yes", after: "no"}
}

// addPausable appends the step that defines a queue or schedule, and one that calls set if its pause changes. A pause
// begins before a change and ends after it, so that nothing runs under a definition that a file has paused.
func (p *plan) addPausable(define step, want pause, isPaused bool, needs request, set func(context.Context) error) {
	toggle := step{section: define.section, action: update, needs: []request{needs}, run: set}
	if want.isNamed && want.isOn != isPaused {
		toggle.changes = []change{pauseChange(want.isOn)}
	}
	if want.isOn && define.action == update {
		p.addStep(toggle)
		p.addStep(define)
		return
	}
	p.addStep(define)
	p.addStep(toggle)
}
