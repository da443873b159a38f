package serve

// ports is the content of a port file.
type ports struct {
	Client string `json:"client"`         // host:port
	HTTP   string `json:"http"`           // host:port; empty = no HTTP listener
	API    string `json:"api"`            // host:port; empty = no HTTP API
	Peer   string `json:"peer,omitempty"` // host:port; only of a member of a cluster
	PID    int    `json:"pid"`
	GatewayPorts
}

// nodePorts is the content of the port file of dev --nodes.
type nodePorts struct {
	Nodes []ports `json:"nodes"`
}
