package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/bench/peers/peer"
)

// installedVersion fails if a broker is not installed.
func installedVersion(m peer.Maker) (string, error) {
	version := m.Version()
	if version == "" {
		return "", fmt.Errorf("%s is not installed: run make bench-tools", m.Name)
	}
	return version, nil
}

// openCluster starts a cluster of the package peer, for the loads with faults.
func openCluster(m peer.Maker) func(*run, context.Context, *contender) error {
	return func(r *run, ctx context.Context, c *contender) error {
		version, err := installedVersion(m)
		if err != nil {
			return err
		}
		c.driver = topicless{}
		c.server, err = startServer(ctx, r.dir, func(_ context.Context, s *server) error {
			s.versions = []string{version}
			s.cluster = m.NewCluster()
			if err := s.cluster.Start(s.dir); err != nil {
				return err
			}
			_, err := peer.AwaitLeader(s.cluster)
			return err
		})
		return err
	}
}

// topicless is the driver of a server on which a row has no topic to create or to count.
type topicless struct{}

func (topicless) create(context.Context, string) error { return nil }

func (topicless) remove(context.Context, string) error { return nil }

func (topicless) count(context.Context, string) (int, error) { return 0, errors.ErrUnsupported }

func (topicless) producer(context.Context, string, int) (*producer, error) {
	return nil, errors.ErrUnsupported
}

func (topicless) read(context.Context, string, int, func([]byte)) error {
	return errors.ErrUnsupported
}
