//go:build race

package powercut

// What go test tries where nothing else is said: a share, as the race detector is slow.
const (
	imagesByDefault   = 200
	failuresByDefault = 20
)
