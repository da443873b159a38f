package backup

import (
	"errors"
	"flag"
	"fmt"
	"strings"
)

const expiryHelp = "# Old backups\n" +
	"A restore is refused if retention would take at least half of a topic's messages at once, or ttl any. Keep them with " +
	"--set retention=DURATION or --set ttl=0, or give them up with --allow-expiry.\n"

var errExpiring = errors.New("the backup is too old for its topics' settings")

func allowExpiryVar(fs *flag.FlagSet, allow *bool) {
	fs.BoolVar(allow, "allow-expiry", false, "restore even if retention or ttl then removes messages")
}

// checkExpiry refuses a restore that has any of the losses of backupfile.Expiry, unless they are allowed.
func checkExpiry(losses []string, allow bool) error {
	if allow || len(losses) == 0 {
		return nil
	}
	return fmt.Errorf("%w: %s; or give them up with --allow-expiry", errExpiring, strings.Join(losses, "; "))
}
