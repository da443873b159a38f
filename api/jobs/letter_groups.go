package jobs

import (
	"cmp"
	"maps"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"

	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
)

// maxGroupQueues bounds the queues that a group names, and also the consumer groups.
const maxGroupQueues = 100

// LetterGroup is dead letters that have something in common.
type LetterGroup struct {
	Name          string
	Count         uint64
	First, Last   time.Time // of their deaths
	Example       protocol.Address
	Reason, Error string // of the example
	ErrorsDiffer  bool
	Queues        []string // in which they died, sorted
	Groups        []string // the consumer groups in which they died, sorted
}

// LetterGroups counts dead letters by the names of their groups.
type LetterGroups map[string]*LetterGroup

// Fits reports whether a letter can be added to the named group without exceeding most groups. A group that exists
// always has room.
func (groups LetterGroups) Fits(name string, most int) bool {
	return len(groups) < most || groups[name] != nil
}

// Add counts a letter in the named group.
func (groups LetterGroups) Add(name string, d *Letter) {
	g, died := groups[name], d.DiedAt()
	if g == nil {
		g = &LetterGroup{Name: name, First: died, Example: d.Address, Reason: d.Reason, Error: d.Error}
		groups[name] = g
	}
	g.Count++
	g.Queues = withName(g.Queues, d.Subscription)
	g.Groups = withName(g.Groups, d.Group)
	g.ErrorsDiffer = g.ErrorsDiffer || d.Error != g.Error
	if died.Before(g.First) { // partitions are read in sequence
		g.First = died
	}
	g.Last = later(g.Last, died)
}

// withName adds a name to a sorted list, unless it is empty or the list is full.
func withName(names []string, name string) []string {
	at, listed := slices.BinarySearch(names, name)
	if name == "" || listed || len(names) == maxGroupQueues {
		return names
	}
	return slices.Insert(names, at, name)
}

// Sorted returns the groups, the most frequent first, and otherwise by name.
func (groups LetterGroups) Sorted() []*LetterGroup {
	return slices.SortedFunc(maps.Values(groups), func(a, b *LetterGroup) int { return cmp.Or(cmp.Compare(b.Count, a.Count), cmp.Compare(a.Name, b.Name)) })
}

func later(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}

// Placeholder stands for an ID in a pattern.
const Placeholder = "<id>"

var (
	patternWord = regexp.MustCompile(`[[:alnum:]]+(?:[-_.:@+][[:alnum:]]+)*`)
	idPrefix    = regexp.MustCompile(`^(?:[A-Fa-f]*[G-Zg-z][A-Za-z]*[-_:])+`) // as in order-17; never the start of a UUID
	shortName   = regexp.MustCompile(`^[A-Za-z]{1,3}[0-9]{1,3}$`)             // such as s3, utf8 and x509

	beforeCode = []string{"answered", "answers", "code", "errno", "error", "exit", "exited", "got", "http", "replied", "responded", "response", "returned",
		"returns", "signal", "smtp", "sqlstate", "status", "statuscode"}
	// These precede a code only together with the word "with".
	beforeWith = []string{"failed", "rejected"}
	// After these, also in the plural, a number such as 404 is no status.
	beforeID = []string{"account", "after", "customer", "id", "invoice", "item", "job", "line", "message", "offset", "order",
		"port", "product", "row", "task", "user"}
)

const maxCode = 5 // characters of a status code

// Pattern returns Why without a stack and the parts that differ between messages, so that letters with the same cause
// can be grouped. It puts a Placeholder for each email address and each word with a digit: "order 17 failed" becomes
// "order <id> failed". Status codes and short names such as s3 stay, because they tell one cause from another.
func (d *Letter) Pattern() string {
	why := d.reasonWith(display.WithoutStack(d.Error))
	// first is true for the first word. isCode says that the previous word was a code, or one such as "status" that
	// precedes a code.
	first, isCode := true, false
	previous := ""
	text := patternWord.ReplaceAllStringFunc(why[len(d.Reason):], func(w string) string {
		// Three characters at the very start are taken for a status code, as in "503 Service Unavailable".
		expectsCode := isCode || first && len(w) == 3
		expectsCode = expectsCode || isHTTPFailure(w) && !slices.Contains(beforeID, strings.TrimSuffix(previous, "s"))
		first = false
		lower := strings.ToLower(w)
		announcesCode := lower == "with" && (slices.Contains(beforeCode, previous) || slices.Contains(beforeWith, previous))
		previous = lower
		if strings.Contains(w, "@") {
			isCode = false
			return Placeholder
		}
		if !strings.ContainsFunc(w, unicode.IsDigit) {
			isCode = announcesCode || slices.Contains(beforeCode, lower)
			return w
		}
		// name is a label before the number, with its separator. It stays, and decides whether the number is a code.
		name := idPrefix.FindString(w)
		if name != "" {
			expectsCode = slices.Contains(beforeCode, strings.ToLower(name[:len(name)-1]))
		}
		if isCode = expectsCode && len(w)-len(name) <= maxCode; isCode || shortName.MatchString(w) {
			return w
		}
		return name + Placeholder
	})
	return strings.ToValidUTF8(d.Reason+text, "\uFFFD")
}

// isHTTPFailure reports whether a word is a registered HTTP status of a failure. Errors announce these in too many ways
// to list, and an ID that is taken for one only splits a group, whereas the opposite would join different causes.
func isHTTPFailure(word string) bool {
	if len(word) != 3 {
		return false
	}
	status, err := strconv.Atoi(word)
	return err == nil && status >= http.StatusBadRequest && http.StatusText(status) != ""
}
