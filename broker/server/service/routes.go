package service

import (
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
)

var _ = serveKey(protocol.OpRoutes, func(c *call) (Reply, error) {
	if c.Cluster == nil {
		return nil, adminwire.ErrStandalone
	}
	if c.key != "" {
		if _, err := c.topic(); err != nil { // catches up with the metadata before it refuses the name
			return nil, err
		}
	}
	return c.Cluster.Routes(c.key)
})
