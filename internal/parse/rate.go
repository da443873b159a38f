package parse

import (
	"errors"
	"fmt"
	"math/big"
	"strings"
	"time"
	"unicode"
)

// Rate reads 0, or a number for each period: 5/s, 100/min, 0.5/s, 30/10s, 1k/h, 5 per second. It returns the number
// for each day, rounded down.
func Rate(text string) (perDay uint64, err error) {
	perDay, _, err = dailyRate(text)
	return perDay, err
}

// RateWarning describes the rounding of a valid rate if it takes away more than 1%, and is otherwise empty.
func RateWarning(text string) string {
	perDay, exact, err := dailyRate(text)
	if err != nil || float64(perDay) >= 0.99*exact {
		return ""
	}
	return fmt.Sprintf("the rate %s (%.2f/d) is rounded down to %d/d, because a rate is a whole number for each day", text, exact, perDay)
}

// dailyRate parses a rate and converts it to a number for each day. exact is that number before it is rounded down.
func dailyRate(text string) (perDay uint64, exact float64, err error) {
	text = strings.TrimSpace(text)
	if text == "0" {
		return 0, 0, nil
	}
	n, _, rest, err := cutNumber(text)
	if err != nil {
		return 0, 0, notARate(err)
	}
	// Treat the word "per" as a slash, and split the rest into the unit of the count and the period.
	words := strings.Fields(rest)
	for i, word := range words {
		if Word(word) == "per" {
			words[i] = "/"
		}
	}
	unit, rest, found := strings.Cut(strings.Join(words, " "), "/")
	rest = strings.TrimSpace(rest)
	if !found || rest == "" {
		return 0, 0, notARate(errors.New("it has no period"))
	}
	factor := countUnits[Word(unit)]
	if factor == 0 {
		return 0, 0, notARate(fmt.Errorf("unknown unit %q", unit))
	}
	if unicode.IsLetter(rune(rest[0])) { // 5/s means 5/1s
		rest = "1" + rest
	}
	period, err := sumDuration(rest)
	if err != nil {
		return 0, 0, notARate(err)
	}
	if period == 0 {
		return 0, 0, notARate(errors.New("its period is 0"))
	}
	// Convert the count for one period to a count for one day.
	n.Mul(n, big.NewRat(factor, 1))
	n.Mul(n, big.NewRat(int64(24*time.Hour), int64(period)))
	daily, _ := scale(n, 1)
	exact, _ = n.Float64()
	switch {
	// A rate such as 0/s reads like a pause, but 0 would remove the limit, so it is refused.
	case daily.Sign() == 0:
		return 0, 0, notARate(errors.New("it is less than 1/d"))
	case !daily.IsUint64():
		return 0, 0, notARate(errors.New("it is too large"))
	}
	return daily.Uint64(), exact, nil
}

func notARate(why error) error {
	return fmt.Errorf("not a rate such as 5/s or 100/m, or 0 for no limit (%w)", why)
}

// FormatRate writes a result of Rate with the shortest period that has a whole number.
func FormatRate(perDay uint64) string {
	const hours, minutes, seconds = 24, 24 * 60, 24 * 60 * 60
	switch {
	case perDay == 0:
		return "0"
	case perDay%seconds == 0:
		return fmt.Sprint(perDay/seconds, "/s")
	case perDay%minutes == 0:
		return fmt.Sprint(perDay/minutes, "/m")
	case perDay%hours == 0:
		return fmt.Sprint(perDay/hours, "/h")
	}
	return fmt.Sprint(perDay, "/d")
}
