package compat

// Release is a published version. Its listings and stored data are in testdata/VERSION.
type Release struct {
	Version string
	Commit  string

	clustered bool // it has clusters, the HTTP API and the other features that came with them in 0.2.0
	schemas   bool // it has schemas, the gateway and the other features of 0.3.0
}

// HasGateway reports whether the release includes millrace-gateway.
func (r Release) HasGateway() bool { return r.schemas }

// Releases lists the releases, oldest first.
var Releases = []Release{
	{Version: "0.1.0", Commit: "f0bae4d"},
	{Version: "0.2.0", Commit: "cf56e3e", clustered: true},
	{Version: "0.3.0", Commit: "e1cedbc", clustered: true, schemas: true},
	{Version: "0.4.0", Commit: "662ee863", clustered: true, schemas: true},
}
