package upstream

import (
	"context"
	"net"
	"strings"

	"github.com/millrace-mq/millrace/client"
)

// Client returns a Go client for a Credentials.Token, which the caller closes. The caller has just used the token in a
// session, so the checks of Connect and Open have passed. The client uses only the addresses in Config.Addr.
func (b *Broker) Client(ctx context.Context, token string) (*client.Client, error) {
	header := proxyHeader(ctx)
	dial := func(ctx context.Context, network, addr string) (net.Conn, error) {
		c, err := b.config.Dial(ctx, network, addr)
		if err != nil || !b.config.Proxy {
			return c, err
		}
		if _, err := c.Write(header); err != nil {
			c.Close()
			return nil, err
		}
		return c, nil
	}
	options := []client.Option{client.Name(clientName), client.Dialer(dial), client.DialTimeout(b.config.Timeout), client.Routing(false)}
	if user, password, ok := strings.Cut(token, ":"); ok {
		options = append(options, client.User(user, password))
	} else if token != "" {
		options = append(options, client.Token(token))
	}
	if b.config.TLS != nil {
		config, err := b.config.TLS()
		if err != nil {
			return nil, err
		}
		options = append(options, client.TLS(config))
	}
	return client.Open(ctx, b.config.Addr, options...)
}
