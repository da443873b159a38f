package backup

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/broker"
)

var errExpiring = errors.New("the backup is too old for its topics' settings")

// checkExpiry refuses a restore that has any of the losses of backupfile.Expiry or broker.ExpiringJobs, unless they are allowed.
func checkExpiry(losses []string, allow bool) error {
	if allow || len(losses) == 0 {
		return nil
	}
	return fmt.Errorf("%w: %s; or give them up with --allow-expiry", errExpiring, strings.Join(losses, "; "))
}

// checkExpiry is the function checkExpiry for the staged topics. Only a broker knows which jobs are unfinished, so one
// is opened if any can have expired.
func (r *restorer) checkExpiry(now func() time.Time, allow bool) error {
	if allow || len(r.got.Aging) == 0 {
		return checkExpiry(r.got.Expiring, allow)
	}
	jobs, err := broker.ExpiringJobs(r.brokerOptions(now), r.got.Aging, r.got.Head.Cut)
	if err != nil {
		return err
	}
	return checkExpiry(slices.Concat(r.got.Expiring, jobs), allow)
}
