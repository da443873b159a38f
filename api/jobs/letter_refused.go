package jobs

import (
	"errors"

	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// RedriveRefusals splits the error of a dry run of a redrive into the letters that it predicts to stay, and the failure of
// the dry run itself.
func RedriveRefusals(err error) (refusals []error, failure error) {
	for _, one := range SeparateErrors(err) {
		if _, refused := errors.AsType[jobwire.LetterRefusedError](one); refused {
			refusals = append(refusals, one)
		} else {
			failure = errors.Join(failure, one)
		}
	}
	return refusals, failure
}

// SeparateErrors returns the errors that errors.Join combined into err.
func SeparateErrors(err error) (list []error) {
	if err == nil {
		return nil
	}
	joined, ok := err.(interface{ Unwrap() []error })
	if !ok || err.Error() != errors.Join(joined.Unwrap()...).Error() { // fmt.Errorf can wrap several, too
		return []error{err}
	}
	for _, part := range joined.Unwrap() {
		list = append(list, SeparateErrors(part)...)
	}
	return list
}
