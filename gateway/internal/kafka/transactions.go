package kafka

import "github.com/twmb/franz-go/pkg/kerr"

// javaClient is the software that Apache Kafka's own client names in ApiVersions.
const javaClient = "apache-kafka-java"

// refuseTransaction logs a client's attempt to use transactions, and returns an error that is fatal in that client.
func (c *conn) refuseTransaction(id string) error {
	code := kerr.TransactionalIDAuthorizationFailed
	if c.java { // it replaces the text of that code with its own, which suggests a missing right
		code = kerr.UnsupportedVersion
	}
	err := refuse(code, "millrace does not support Kafka transactions")
	c.warn("refused a Kafka transaction", "transactional_id", id, err)
	return err
}
