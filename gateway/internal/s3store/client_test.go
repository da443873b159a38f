package s3store

import (
	"bytes"
	"encoding/pem"
	"net/http"
	"os"
	"path/filepath"
	"testing"

	"github.com/aws/aws-sdk-go-v2/service/sts"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func replaceFile(t *testing.T, path, content string) {
	require.NoError(t, os.WriteFile(path+".new", []byte(content), 0o600))
	require.NoError(t, os.Rename(path+".new", path))
}

func profile(key string) string {
	return "[default]\naws_access_key_id=" + key + "\naws_secret_access_key=secret\n"
}

func TestRenewedCredentialsAreUsed(t *testing.T) {
	for _, variable := range []string{"AWS_SHARED_CREDENTIALS_FILE", "AWS_CONFIG_FILE"} {
		t.Run(variable, func(t *testing.T) {
			s, path := newService(t), filepath.Join(t.TempDir(), "profiles")
			t.Setenv("AWS_ACCESS_KEY_ID", "")
			t.Setenv("AWS_SECRET_ACCESS_KEY", "")
			t.Setenv("AWS_REGION", "")
			t.Setenv(variable, path)
			replaceFile(t, path, profile("one"))
			bucket := open(t, "s3://bucket")
			for _, step := range []struct{ content, wantKey string }{
				{profile("two"), "two"},
				{"", "two"},
				{"[default]\naws_access_key_id=half", "two"},
				{profile("three") + "region=eu-west-1\n", "three"},
			} {
				replaceFile(t, path, step.content)
				s.expect(func(_ http.ResponseWriter, r *http.Request) {
					assert.Regexp(t, "Credential="+step.wantKey+`/\d+/us-east-1/`, r.Header.Get("Authorization"))
				})
				require.NoError(t, bucket.Create(t.Context(), "a", []byte("data")), "with %q", step.content)
			}
			require.Same(t, bucket.clients.current(t.Context()), bucket.clients.current(t.Context()))
		})
	}
}

func TestRenewedAuthoritiesAreUsed(t *testing.T) {
	s := newService(t)
	path := os.Getenv("AWS_CA_BUNDLE")
	right, err := os.ReadFile(path)
	require.NoError(t, err)
	other, _ := pem.Decode(right)
	other.Bytes = bytes.ReplaceAll(other.Bytes, []byte("Acme"), []byte("Else")) // the name of httptest's authority
	replaceFile(t, path, string(pem.EncodeToMemory(other)))
	bucket := open(t, "s3://bucket")
	require.ErrorContains(t, bucket.Delete(t.Context(), "a"), "unknown authority")

	replaceFile(t, path, string(right))
	s.expect(send(0, ""))
	require.NoError(t, bucket.Delete(t.Context(), "a"))
}

func TestAcceptEncodingIsSentButNotSigned(t *testing.T) {
	s := newService(t)
	s.expect(func(_ http.ResponseWriter, r *http.Request) {
		assert.Equal(t, "identity", r.Header.Get("Accept-Encoding"))
		assert.Contains(t, r.Header.Get("Authorization"), "if-none-match")
		assert.NotContains(t, r.Header.Get("Authorization"), "accept-encoding")
	})
	require.NoError(t, s.store.Create(t.Context(), "a", []byte("data")))
}

// Open sends nothing, and the only request is made when both endpoints are the mock.
func TestWebIdentityTokenForAnotherProviderIsNotSentToAmazon(t *testing.T) {
	s, token := newService(t), filepath.Join(t.TempDir(), "token")
	mock := os.Getenv("AWS_ENDPOINT_URL")
	replaceFile(t, token, "for-the-provider")
	require.NoError(t, os.Unsetenv("AWS_ENDPOINT_URL")) // newService restores it
	t.Setenv("AWS_ENDPOINT_URL_S3", mock)
	open(t, "s3://bucket") // static keys need no STS

	t.Setenv("AWS_ACCESS_KEY_ID", "")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "")
	t.Setenv("AWS_ROLE_ARN", "arn:aws:iam::000000000000:role/backup")
	t.Setenv("AWS_WEB_IDENTITY_TOKEN_FILE", token)
	_, err := Open(t.Context(), "s3://bucket")
	require.ErrorContains(t, err, "set AWS_ENDPOINT_URL_STS")

	t.Setenv("AWS_ENDPOINT_URL_STS", mock)
	settings, err := loadSettings(t.Context())
	require.NoError(t, err)
	require.Equal(t, &mock, sts.NewFromConfig(settings).Options().BaseEndpoint)
	s.expect(func(w http.ResponseWriter, r *http.Request) {
		assert.Equal(t, "for-the-provider", r.PostFormValue("WebIdentityToken"))
		refuse(http.StatusForbidden, "AccessDenied")(w, r)
	})
	_, err = settings.Credentials.Retrieve(t.Context())
	require.Error(t, err)
}

func TestEndpointsOfAmazonAreRecognized(t *testing.T) {
	require.True(t, isAtAmazon("https://bucket.vpce-1.s3.eu-west-1.vpce.amazonaws.com:443"))
	require.False(t, isAtAmazon("https://s3.amazonaws.com.example/.amazonaws.com"))
}
