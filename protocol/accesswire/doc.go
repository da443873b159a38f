// Package accesswire has what brokers, clients and the gateway share about access control: the messages that manage
// credentials and rules, how a list of rules is edited and printed, and how rules correspond to Kafka's ACLs.
package accesswire
