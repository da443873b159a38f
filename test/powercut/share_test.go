//go:build !race

package powercut

// What go test tries where nothing else is said.
const (
	imagesByDefault   = 300
	failuresByDefault = 45
)
