package protocol_test

import (
	"time"

	"github.com/millrace-mq/millrace/broker/partition/txn/txnidstate"
	. "github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// transactionalSamples has a message of each kind, with every field set.
func transactionalSamples() map[string]message {
	producer := txn.Producer{ID: 9, Epoch: 2}
	audit := txn.Partition{Topic: "audit", Number: 1}
	status := txn.Status{ID: "billing-1", User: "app", Producer: producer, State: txn.Open, Serial: 3, Timeout: time.Minute, Began: at, Changed: at + 1}
	return map[string]message{
		"TxnInit":        &txn.Init{Timeout: time.Minute, Instance: 77, Producer: producer},
		"TxnProducer":    &producer,
		"TxnAdd":         &txn.Add{Producer: producer, Verify: true, Partitions: []txn.Partition{audit}},
		"TxnAdded":       &txn.Added{Serial: 3},
		"TxnOffsets":     &txn.Offsets{Producer: producer, Group: "billing", Items: []txn.Offset{{Partition: audit, Offset: 5000, OwnerEpoch: 7, Metadata: "hi"}}},
		"TxnEnd":         &txn.EndRequest{Producer: producer, Commit: true, RaiseEpoch: true, Serial: 3},
		"TxnStatus":      &status,
		"TxnList":        &txn.List{Coordinator: 4, After: "a", OpenOnly: true},
		"TxnListing":     &txn.Listing{More: true, Coordinator: 4, After: "billing-1", Items: []txn.Status{status}},
		"TxnDescribe":    &txn.Describe{Skip: 250},
		"TxnDescription": &txn.Description{Status: status, Next: 500, Partitions: []txn.Partition{audit}},
		"TxnForce":       &txn.Force{Serial: 3, Partition: audit, Producer: producer, Commit: true},

		"ProducerList": &txn.ListProducers{Partition: 1, From: 9, OpenOnly: true, CountFrom: 3, CountTo: 8},
		"ProducerListing": &txn.Producers{Next: 12, Items: []txn.ProducerState{
			{Producer: producer, NextSequence: 30, LastUse: at + 1, Began: at, First: 4000, ID: "billing-1"}}},
	}
}

func transactionalVectors() (list []vector) {
	samples := transactionalSamples()
	for _, v := range []struct {
		name, text  string
		opcode      Opcode
		key         string
		args, reply string
	}{
		{"txn-init", "a producer asks for a new epoch", OpTxnInit, "billing-1", "TxnInit", "TxnProducer"},
		{"txn-add", "makes sure that audit/1 accepts the transaction's runs", OpTxnAdd, "billing-1", "TxnAdd", "TxnAdded"},
		{"txn-offsets", "the transaction has processed audit/1 up to 5,000", OpTxnOffsets, "billing-1", "TxnOffsets", ""},
		{"txn-end", "commits the third transaction", OpTxnEnd, "billing-1", "TxnEnd", "TxnProducer"},
		{"txn-list", "the open transactions of coordinator 4", OpTxnList, "", "TxnList", "TxnListing"},
		{"txn-describe", "the second page of partitions", OpTxnDescribe, "billing-1", "TxnDescribe", "TxnDescription"},
		{"txn-force", "commits what audit/1 still holds", OpTxnForce, "billing-1", "TxnForce", ""},
		{"producer-list", "the open transactions of audit/1", OpProducerList, "audit", "ProducerList", "ProducerListing"},
	} {
		list = append(list,
			vector{v.name, v.text, request{Opcode: v.opcode, Correlation: 7, Key: v.key, Message: samples[v.args]}},
			vector{v.name + "-reply", "success", response{Opcode: v.opcode, Correlation: 7, Message: samples[v.reply]}})
	}
	state := txnidstate.Entry{Status: *samples["TxnStatus"].(*txn.Status), Instance: 77, Previous: txn.Producer{ID: 9, Epoch: 1}, Cause: txnidstate.Committed}
	return append(list, vector{"control-txn-id", "the input of a coordinator's TXN record: the third transaction of billing-1 is open",
		data{Timestamp: at, Prelude: Prelude{Opcode: ControlTxnID}, Body: state.AppendTo(nil), Index: 909, Term: 2}})
}
