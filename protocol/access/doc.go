// Package access has what brokers, clients and the gateway share about access control: the messages for authentication,
// users, tokens and rules, how a list of rules is edited and printed, and how rules correspond to Kafka's ACLs.
package access
