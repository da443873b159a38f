package server_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestTransactionalIDsHaveRightsOfTheirOwn(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := startSecured(t)
		s.user("app", access.RoleProducer)
		s.user("watcher", 0, on(access.ResourceTransaction, "mine", protocol.RightDescribe), on(access.ResourceTopic, "open", protocol.RightDescribe))
		root, app, watcher := s.as("root"), s.as("app"), s.as("watcher")
		root.create("open")
		root.create("secret")
		var producer txn.Producer
		for i := range 10 * txn.MaxListed { // each coordinator has several pages
			app.must(app.call(protocol.OpTxnInit, 0, 0, fmt.Sprint("hidden", i), &txn.Init{Timeout: time.Minute}))
		}
		require.NoError(t, producer.Decode(app.must(app.call(protocol.OpTxnInit, 0, 0, "mine", &txn.Init{Timeout: time.Minute}))))
		app.must(app.call(protocol.OpTxnAdd, 0, 0, "mine", &txn.Add{Producer: producer, Partitions: []txn.Partition{{Topic: "secret"}, {Topic: "open"}}}))

		listed := func(p *peer) (ids []string, replies string) {
			for page := (txn.Listing{More: true}); page.More; {
				reply := p.must(p.call(protocol.OpTxnList, 0, 0, "", &txn.List{Coordinator: page.Coordinator, After: page.After}))
				require.NoError(t, page.Decode(reply))
				replies += string(reply)
				for _, s := range page.Items {
					ids = append(ids, s.ID)
				}
			}
			return ids, replies
		}
		ids, _ := listed(app)
		require.Len(t, ids, 10*txn.MaxListed+1)
		ids, replies := listed(watcher)
		require.Equal(t, []string{"mine"}, ids)
		require.NotContains(t, replies, "hidden")

		var d txn.Description
		require.NoError(t, d.Decode(watcher.must(watcher.call(protocol.OpTxnDescribe, 0, 0, "mine", &txn.Describe{}))))
		require.Equal(t, "app", d.Status.User)
		require.Equal(t, []txn.Partition{{Topic: "open"}}, d.Partitions)

		h, refusal := app.call(protocol.OpTxnForce, 0, 0, "mine", &txn.Force{Serial: 1})
		require.Equal(t, "an admin can grant it: millrace acl add app delete transaction:mine", errorOf(h.Status(), refusal).Hint)
		root.must(root.call(protocol.OpTxnForce, 0, 0, "mine", &txn.Force{Serial: 1}))
		require.Contains(t, fmt.Sprint(s.log.about("changed")), "abort mine")
	})
}
