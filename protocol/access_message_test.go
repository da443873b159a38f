package protocol_test

import (
	"strings"

	. "github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
)

// accessVectors are the messages that authenticate clients and manage their access.
func accessVectors() []vector {
	call := func(op Opcode, id uint64, key string, m message) request {
		return request{Opcode: op, Correlation: id, Key: key, Message: m}
	}
	quotas := access.Quotas{Bytes: 1 << 20, Messages: 1000, Connections: 10, Topics: 5}
	info := access.UserInfo{Name: "app", Roles: access.RoleProducer, Password: true, Quotas: quotas, Changed: at, Tokens: []access.TokenInfo{{ID: "k3x9", Created: at, Expires: at + 1}}}
	keys := access.ScramPut{Mechanism: "SCRAM-SHA-512", Iterations: 4096, Salt: "0123456789abcdef", StoredKey: strings.Repeat("k", 64), ServerKey: strings.Repeat("v", 64)}
	return []vector{
		{"auth-scram-first", "the example of RFC 7677: the client's first message", call(OpAuth, 2, "", &access.Auth{Mechanism: "SCRAM-SHA-256", Data: "n,,n=user,r=rOprNGfwEbeRWgbNEkqO"})},
		{"auth-scram-challenge", "both nonces, salt and iterations", response{Opcode: OpAuth, Correlation: 2, Message: &access.AuthReply{
			Data: "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096"}}},
		{"auth-scram-final", "the proof", call(OpAuth, 3, "", &access.Auth{Mechanism: "SCRAM-SHA-256",
			Data: "c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="})},
		{"auth-scram-done", "the broker's signature, and who the client is now", response{Opcode: OpAuth, Correlation: 3, Message: &access.AuthReply{Done: true,
			Data: "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=", User: "user", Roles: access.RoleProducer | access.RoleConsumer}}},
		{"auth-refused", "whatever was wrong, the answer is the same", response{Opcode: OpAuth, Status: Unauthenticated, Correlation: 3, Error: &Error{Code: Unauthenticated, Detail: "user, password or token is wrong"}}},
		{"auth-throttled", "too many attempts from one address", response{Opcode: OpAuth, Status: Throttled, ThrottleMillis: 6000, Correlation: 3, Error: &Error{Code: Throttled, Detail: "attempts to authenticate"}}},
		{"auth-token", "one message", call(OpAuth, 2, "", &access.Auth{Mechanism: access.MechanismToken, Data: "mr_k3x9_AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA"})},
		{"user-put", "a new user with a password", call(OpUserPut, 4, "app", &access.UserPut{What: access.UserNew | access.UserRoles | access.UserPassword | access.UserQuotas, Roles: access.RoleProducer,
			Iterations: 4096, Salt: "0123456789abcdef", StoredKey: strings.Repeat("s", 32), ServerKey: strings.Repeat("v", 32), Quotas: quotas})},
		{"user-put-reply", "as he is now", response{Opcode: OpUserPut, Correlation: 4, Message: &info}},
		{"user-list", "at most 2 names behind a", call(OpUserList, 5, "", &TopicList{After: "a", Limit: 2})},
		{"user-list-reply", "one user, and more", response{Opcode: OpUserList, Correlation: 5, Items: 1, Message: &access.UserListReply{More: true, Items: []access.UserInfo{info}}}},
		{"user-delete", "his connections end", call(OpUserDelete, 6, "app", nil)},
		{"user-delete-reply", "success without payload", response{Opcode: OpUserDelete, Correlation: 6}},
		{"token-put", "a token that ends", call(OpTokenPut, 7, "app", &access.TokenPut{ID: "k3x9", Hash: strings.Repeat("h", 32), Expires: at})},
		{"token-put-reply", "success without payload", response{Opcode: OpTokenPut, Correlation: 7}},
		{"user-define", "a new user with keys for SCRAM-SHA-512", call(OpUserDefine, 12, "app", &access.UserDefine{Keys: keys, User: access.UserPut{What: access.UserNew}})},
		{"user-define-reply", "the user after the change", response{Opcode: OpUserDefine, Correlation: 12, Message: &info}},
		{"scram-put", "the keys of one mechanism", call(OpScramPut, 13, "app", &keys)},
		{"scram-put-reply", "success without payload", response{Opcode: OpScramPut, Correlation: 13}},
		{"scram-list", "the first page", call(OpScramList, 14, "", &TopicList{})},
		{"scram-list-reply", "the last page", response{Opcode: OpScramList, Correlation: 14, Items: 1, Message: &access.ScramListReply{Items: []access.ScramUser{{Name: "app", SHA512: 4096}}}}},
		{"rule-change", "removes the rights of a range of hosts", call(OpRuleChange, 16, "", &access.RuleChange{Action: access.Remove, Items: hostRules})},
		{"rule-change-reply", "success without payload", response{Opcode: OpRuleChange, Correlation: 16}},
		{"rule-list", "the first page", call(OpRuleList, 17, "", &access.RuleList{})},
		{"rule-list-reply", "the last page", response{Opcode: OpRuleList, Correlation: 17, Items: 1, Message: &access.RulePage{Items: hostRules}}},
		{"rule-check", "for one address", call(OpRuleCheck, 18, "app", &access.HostCheck{Host: "192.0.2.7", Check: access.RuleCheck{Right: RightRead, Name: "orders"}})},
		{"rule-check-reply", "a refusal", response{Opcode: OpRuleCheck, Correlation: 18, Message: &access.RuleCheckReply{Reason: "no role or rule allows it"}}},
	}
}

func accessSamples() map[string]message {
	quotas := access.Quotas{Bytes: 1, Messages: 2, Connections: 3, Topics: 4}
	rule := access.Rule{Deny: true, Subject: 1, Name: "admin", Resource: 1, Match: 2, Pattern: "*", Rights: 4}
	info := access.UserInfo{Name: "u", Roles: 1, Password: true, Quotas: quotas, Changed: 5, Tokens: []access.TokenInfo{{ID: "t", Created: 6, Expires: 7}}}
	keys := access.ScramPut{Mechanism: "m", Iterations: 1, Salt: "s", StoredKey: "k", ServerKey: "v"}
	put := access.UserPut{What: 1, Roles: 2, Iterations: 3, Salt: "s", StoredKey: "k", ServerKey: "v", Quotas: quotas}
	return map[string]message{
		"Auth": &access.Auth{Mechanism: "m", Data: "d"}, "AuthReply": &access.AuthReply{Done: true, Data: "d", User: "u", Roles: 1},
		"UserPut": &put, "ScramPut": &keys, "UserDefine": &access.UserDefine{Keys: keys, User: put},
		"ScramListReply": &access.ScramListReply{More: true, Items: []access.ScramUser{{Name: "u", SHA256: 1, SHA512: 2}}},
		"UserInfo":       &info, "UserListReply": &access.UserListReply{More: true, Items: []access.UserInfo{info}}, "TokenPut": &access.TokenPut{ID: "t", Hash: "h", Expires: 1},
		"Rule": &rule, "RuleList": &access.RuleList{Skip: 1},
		"RuleCheck": &access.RuleCheck{Right: 2, Resource: 1, Name: "n"}, "RuleCheckReply": &access.RuleCheckReply{Allowed: true, Reason: "r"},
	}
}

var hostRules = []access.HostRule{{Host: "192.0.2.0/24", Rule: access.Rule{Name: "app", Pattern: "orders", Rights: access.AllRights}}}
