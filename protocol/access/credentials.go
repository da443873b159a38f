package access

import (
	"github.com/millrace-mq/millrace/protocol/scram"
)

// This file defines the messages for the keys of each SCRAM mechanism, and for Kafka's ACLs.

// MechanismCertificate is the AUTH mechanism with which a gateway logs in a client whose certificate it has verified.
// Its one message is the gateway's token, a space, and the certificate's common name.
const MechanismCertificate = "CERTIFICATE"

// ScramPut sets the keys of one mechanism for the user in the key, who is created if necessary.
//
// It has the fields of scram.Keys.
//
//wire:message label=SCRAM_PUT
type ScramPut struct {
	Mechanism  string // SCRAM-SHA-256 or SCRAM-SHA-512
	Iterations uint32 // of the key derivation; 4,096 to 1,000,000
	Salt       string // 8 to 64 bytes; empty = remove the keys
	StoredKey  string // 32 or 64 bytes
	ServerKey  string // 32 or 64 bytes
}

// UserDefine is a USER_PUT, whose password replaces the keys of both mechanisms, and then a SCRAM_PUT, as one change.
//
//wire:message label=USER_DEFINE
type UserDefine struct {
	Keys ScramPut `wire:"name=scramput"`
	User UserPut  `wire:"name=userput"`
}

// WithSHA512 adds the keys for SCRAM-SHA-512 to a request that sets that password. salt must be random.
func WithSHA512(put UserPut, password string, salt []byte) (*UserDefine, error) {
	keys := scram.Keys{Mechanism: scram.Mechanism512, Iterations: put.Iterations, Salt: string(salt)}
	err := keys.SetPassword(password)
	return &UserDefine{Keys: ScramPut(keys), User: put}, err
}

// ScramUser has the iteration counts of a user's keys; 0 = none.
type ScramUser struct {
	Name           string
	SHA256, SHA512 uint32 // iterations; 0 = no keys
}

// The number of users in a page.
const (
	ScramPage     = 200 // fits a control frame with the longest names
	MaxScramUsers = 500 // the most that a reply may have
)

// ScramListReply is one page of the users that have keys, sorted by name.
//
//wire:message label=SCRAM_LIST reply
type ScramListReply struct {
	More  bool        // another page follows
	Items []ScramUser `wire:"max=MaxScramUsers"`
}
