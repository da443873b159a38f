package s3store

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/sts"
)

// idleConnections covers the requests that backupstore has in flight.
const idleConnections = 64

// clients replaces the SDK's client when the files with its credentials or certificate authorities change. The SDK
// reads them only once.
type clients struct {
	paths []string

	mu       sync.Mutex
	files    []os.FileInfo // by path, just before they were loaded; nil = missing or empty
	settings aws.Config
	client   *s3.Client
}

// newClients creates the S3 client from the SDK's usual settings, and notes the state of the files with credentials and
// certificate authorities. That state is taken before the files are loaded, so that a change in between is noticed by
// the next request.
func newClients(ctx context.Context) (*clients, error) {
	env, err := config.NewEnvConfig()
	if err != nil {
		return nil, err
	}
	c := &clients{paths: []string{
		cmp.Or(env.SharedCredentialsFile, config.DefaultSharedCredentialsFilename()),
		cmp.Or(env.SharedConfigFile, config.DefaultSharedConfigFilename()),
		env.CustomCABundle,
	}}
	c.files = c.stat()
	c.settings, err = loadSettings(ctx)
	if err != nil {
		return nil, err
	}
	c.client = newClient(c.settings)
	return c, nil
}

// current returns the S3 client for the next request. If a file with credentials or certificate authorities has
// changed, it first builds a new client, so that they can be renewed without a restart. If the new files cannot be
// loaded, the old client stays in use.
func (c *clients) current(ctx context.Context) *s3.Client {
	c.mu.Lock()
	defer c.mu.Unlock()
	files := c.stat()
	if !renewed(c.files, files) {
		return c.client
	}
	loaded, err := loadSettings(ctx)
	if err != nil { // a file may be half written, so the next request tries again
		return c.client
	}
	// The endpoint and the region stay, because a chain must not continue in another store.
	c.settings.Credentials, c.settings.HTTPClient = loaded.Credentials, loaded.HTTPClient
	c.files, c.client = files, newClient(c.settings)
	return c.client
}

// stat returns the current state of each file in c.paths, or nil for one that is missing or empty.
func (c *clients) stat() []os.FileInfo {
	files := make([]os.FileInfo, len(c.paths))
	for i, path := range c.paths {
		if info, err := os.Stat(path); err == nil && info.Size() > 0 {
			files[i] = info
		}
	}
	return files
}

// renewed reports whether a file has new content. One that has vanished does not count: it is probably being replaced,
// and the SDK would fall back to the machine's role.
func renewed(before, now []os.FileInfo) bool {
	for i, file := range now {
		if file != nil && !sameVersion(before[i], file) {
			return true
		}
	}
	return false
}

// sameVersion reports whether a file has been neither replaced nor modified since old was read.
func sameVersion(old, file os.FileInfo) bool {
	return old != nil && os.SameFile(old, file) && old.Size() == file.Size() && old.ModTime().Equal(file.ModTime())
}

func loadSettings(ctx context.Context) (aws.Config, error) {
	transport := awshttp.NewBuildableClient().WithTransportOptions(func(t *http.Transport) {
		t.MaxIdleConnsPerHost = idleConnections
		// HTTP/2 would put all transfers on one connection, and repeat a stalled one there.
		t.ForceAttemptHTTP2, t.TLSClientConfig.NextProtos = false, []string{"http/1.1"}
	})
	settings, err := config.LoadDefaultConfig(ctx, config.WithHTTPClient(transport), config.WithDefaultRegion("us-east-1"))
	if err != nil {
		return aws.Config{}, err
	}
	return settings, checkWebIdentity(settings)
}

// checkWebIdentity refuses settings with which the SDK would send a web identity token to Amazon's STS, although the store
// is at another provider. That happens if only S3 has an endpoint. The token is a credential for that provider.
func checkWebIdentity(settings aws.Config) error {
	provider, ok := settings.Credentials.(aws.CredentialProviderSource)
	if !ok {
		return nil
	}
	sendsToken := slices.ContainsFunc(provider.ProviderSources(), func(source aws.CredentialSource) bool {
		return source == aws.CredentialSourceEnvVarsSTSWebIDToken || source == aws.CredentialSourceProfileSTSWebIDToken
	})
	store := newClient(settings).Options().BaseEndpoint
	if !sendsToken || store == nil || isAtAmazon(*store) || sts.NewFromConfig(settings).Options().BaseEndpoint != nil {
		return nil
	}
	return errors.New("S3 is at another provider, but the web identity token would be sent to Amazon: " +
		"set AWS_ENDPOINT_URL_STS to the service that should get the token")
}

// isAtAmazon reports whether an endpoint is one of Amazon's, such as that of a VPC.
func isAtAmazon(endpoint string) bool {
	parsed, err := url.Parse(endpoint)
	if err != nil {
		return false
	}
	return slices.ContainsFunc([]string{".amazonaws.com", ".amazonaws.com.cn", ".amazonaws.eu", ".api.aws"}, func(domain string) bool {
		return strings.HasSuffix(parsed.Hostname(), domain)
	})
}

// newClient returns an S3 client whose options also suit other services with the same API.
func newClient(settings aws.Config) *s3.Client {
	return s3.NewFromConfig(settings, func(o *s3.Options) {
		o.UsePathStyle = o.BaseEndpoint != nil                                    // other services rarely have a host name for each bucket
		o.RetryMaxAttempts = max(1, o.RetryMaxAttempts)                           // 0 unless the operator has set AWS_MAX_ATTEMPTS
		o.RequestChecksumCalculation = aws.RequestChecksumCalculationWhenRequired // no trailer; see Create
		o.ResponseChecksumValidation = aws.ResponseChecksumValidationWhenRequired // ranges have none, and the format has its own
		o.HTTPSignerV4 = signer{o.HTTPSignerV4}
	})
}

// signer leaves Accept-Encoding out of the signature, because proxies change that header on the way. The one in front of
// Google Cloud Storage is reported to (aws/aws-sdk-go-v2#1816).
type signer struct{ s3.HTTPSignerV4 }

// SignHTTP implements s3.HTTPSignerV4.
func (s signer) SignHTTP(ctx context.Context, credentials aws.Credentials, r *http.Request, payloadHash, service, region string,
	at time.Time, options ...func(*v4.SignerOptions)) error {
	const header = "Accept-Encoding"
	if value := r.Header.Get(header); value != "" {
		r.Header.Del(header)
		defer r.Header.Set(header, value)
	}
	return s.HTTPSignerV4.SignHTTP(ctx, credentials, r, payloadHash, service, region, at, options...)
}
