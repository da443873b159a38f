package backup

import (
	"errors"
	"fmt"
	"strings"
)

var errExpiring = errors.New("the backup is too old for its topics' settings")

// checkExpiry refuses a restore that has any of the losses of backupfile.Expiry, unless they are allowed.
func checkExpiry(losses []string, allow bool) error {
	if allow || len(losses) == 0 {
		return nil
	}
	return fmt.Errorf("%w: %s; or give them up with --allow-expiry", errExpiring, strings.Join(losses, "; "))
}
