package sqs_test

import (
	"crypto/sha256"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
)

// presign returns a URL that sends "a b" to a queue.
func presign(t *testing.T, queue *string, key, expires string, age time.Duration) string {
	r := must(http.NewRequest(http.MethodGet, *queue+"?Action=SendMessage&MessageBody=a%20b&X-Amz-Expires="+expires, nil))
	url, _, err := v4.NewSigner().PresignHTTP(t.Context(), aws.Credentials{AccessKeyID: key, SecretAccessKey: secret}, r,
		fmt.Sprintf("%x", sha256.Sum256(nil)), "sqs", "eu-west-1", time.Now().Add(-age))
	require.NoError(t, err)
	return url
}

func visit(url, agent string) string {
	r := must(http.NewRequest(http.MethodGet, url, nil))
	r.Header.Set("User-Agent", agent)
	response := must(web.Do(r))
	defer response.Body.Close()
	return string(must(io.ReadAll(response.Body)))
}

func TestPresignedURLs(t *testing.T) {
	withAuthentication(t, func(t *testing.T, s authFixture) {
		e := s.as("owner", secret)
		q := e.create("jobs", nil)
		valid := presign(t, q, "owner", "7200", time.Hour)
		for url, want := range map[string]string{
			valid:                     "<MessageId>",
			valid + "&DelaySeconds=1": "SignatureDoesNotMatch",
			strings.Replace(valid, "Expires=7200", "Expires=9000", 1): "SignatureDoesNotMatch",
			presign(t, q, "owner", "60", 2*time.Minute):               "has expired",
			presign(t, q, "owner", "7200", -time.Hour):                "15 minutes",
			presign(t, q, "owner", "604801", time.Hour):               "seven days",
			presign(t, q, "worker", "60", 0):                          "AccessDenied",
		} {
			require.Contains(t, visit(url, "Mozilla/5.0"), want)
		}
		require.Equal(t, []string{"a b"}, e.drain(q))
	})
}

func TestPresignedURLsWithoutKeysAreNotForBrowsers(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, _ *client.Client) {
		q := e.create("jobs", nil)
		url := presign(t, q, "any", "60", 0)
		require.Contains(t, visit(url, "Mozilla/5.0"), "AccessDenied")
		require.Contains(t, visit(url, "curl"), "<MessageId>")
		require.Equal(t, []string{"a b"}, e.drain(q))
	})
}
