package display

import "fmt"

// This file rounds numbers for messages.

// Size writes bytes with three digits at most before the unit.
func Size(n int64) string {
	value, units := float64(n), []string{"B", "KiB", "MiB", "GiB", "TiB"}
	i := 0
	for ; value >= 1024 && i < len(units)-1; i++ {
		value /= 1024
	}
	if i == 0 {
		return fmt.Sprintf("%d B", n)
	}
	return fmt.Sprintf("%.*f %s", Decimals(value), value, units[i])
}

// Decimals returns how many decimals give a value three digits.
func Decimals(value float64) int {
	switch {
	case value >= 99.95:
		return 0
	case value >= 9.995:
		return 1
	}
	return 2
}
