package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"net/http"
	"time"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/internal/concurrent"
)

// The Jobs of the Helm chart run these commands, because the image has no shell.

const (
	awaitLimit  = 10 * time.Minute
	awaitPause  = time.Second
	varzTimeout = 10 * time.Second
)

// Await is the command cluster await.
var Await = cli.Command{
	Name:    "cluster await",
	Summary: "Wait up to 10 minutes until a node accepts the connection and the login",
	Hidden:  true,
	Setup:   func(*flag.FlagSet) cli.RunFunc { return awaitCluster },
}

// awaitCluster retries only while no node answers. A wrong password or certificate fails at once.
func awaitCluster(ctx context.Context, c *cli.Call) error {
	giveUp := c.Now().Add(awaitLimit)
	for {
		cl, err := verb.Open(ctx, c)
		if err == nil {
			return cl.Close()
		}
		code := cli.CodeOf(err)
		unanswered := code == cli.ExitUnreachable || code == cli.ExitTimeout
		if !unanswered || c.Now().After(giveUp) {
			return err
		}
		if concurrent.Sleep(ctx, awaitPause) != nil {
			return err
		}
	}
}

// CheckMembers is the command cluster check-members.
var CheckMembers = cli.Command{
	Name:    "cluster check-members",
	Args:    "HTTP_ADDRESS...",
	MinArgs: 1, MaxArgs: -1,
	Summary: "Check that the nodes with these addresses of listen.http are the only members of their cluster",
	Hidden:  true,
	Offline: true,
	Setup:   func(*flag.FlagSet) cli.RunFunc { return checkMembers },
}

// checkMembers compares numbers, which the nodes tell without a login: if each of n nodes is a member of a cluster of
// n, there is no other member. It therefore needs an answer from every one.
func checkMembers(ctx context.Context, c *cli.Call) error {
	staying := uint64(len(c.Args))
	for _, addr := range c.Args {
		members, err := countMembers(ctx, addr)
		if err != nil {
			return fmt.Errorf("every node that stays must be a running member, but %s is not: %w", addr, err)
		}
		if members > staying {
			return fmt.Errorf("the cluster has %d members, and only %d would stay: run millrace cluster remove for each of the others, "+
				"and wait until millrace cluster status no longer lists them", members, staying)
		}
	}
	c.Notice("the cluster has no members but these %d", staying)
	return nil
}

// countMembers asks a node for the size of its cluster.
func countMembers(ctx context.Context, addr string) (uint64, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+addr+"/varz", nil)
	if err != nil {
		return 0, err
	}
	// A transport of its own uses no proxy from the environment.
	direct := http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: varzTimeout}
	response, err := direct.Do(request)
	if err != nil {
		return 0, err
	}
	defer response.Body.Close()
	var varz struct {
		Stats map[string]uint64 `json:"stats"`
	}
	if err := json.NewDecoder(response.Body).Decode(&varz); err != nil {
		return 0, fmt.Errorf("/varz answered %s: %w", response.Status, err)
	}
	members := varz.Stats["cluster_nodes"]
	if members == 0 {
		return 0, errors.New("it is starting, or has joined no cluster")
	}
	return members, nil
}
