//go:build !race

package slowdisk

const raceEnabled = false
