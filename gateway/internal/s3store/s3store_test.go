package s3store

import (
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// useEndpoint leaves the SDK only static credentials and one endpoint, so that it contacts nothing else. It returns
// the same environment for a process.
func useEndpoint(t *testing.T, url string) []string {
	for _, line := range os.Environ() {
		if name, _, _ := strings.Cut(line, "="); strings.HasPrefix(name, "AWS_") {
			t.Setenv(name, "")
		}
	}
	env := []string{"AWS_ENDPOINT_URL=" + url, "AWS_ACCESS_KEY_ID=test", "AWS_SECRET_ACCESS_KEY=test-secret", "AWS_EC2_METADATA_DISABLED=true",
		"AWS_REGION=us-east-1",
		"AWS_CONFIG_FILE=" + os.DevNull, "AWS_SHARED_CREDENTIALS_FILE=" + os.DevNull}
	for _, line := range env {
		name, value, _ := strings.Cut(line, "=")
		t.Setenv(name, value)
	}
	return env
}

func open(t *testing.T, url string) *store {
	s, err := Open(t.Context(), url)
	require.NoError(t, err)
	return s.(*store)
}

func TestURLWithCredentialsIsRefused(t *testing.T) {
	_, err := Open(t.Context(), "s3://key:secret@bucket")
	require.ErrorContains(t, err, "s3://BUCKET/PREFIX")
}
