# The gateway's tests with the clients of Kafka and SQS, and with databases. The root Makefile includes this file.

KILLS ?= 40

.PHONY: clients-test kafka-test watermill-test celery-proof outbox-proof kafka-proof schema-registry-test
.PHONY: kafka-group-proof kafka-transaction-proof debezium-proof

clients-test: ## Test the gateway with kcat, confluent-kafka, kafka-python and KafkaJS (needs .ci/tools)
	cd gateway && $(GOTEST) -tags clients -parallel 4 -run '^TestClients' ./cmd/millrace-gateway

kafka-test: TIMEOUT := 30m
kafka-test: ## Compare the gateway with Apache Kafka, and run the Java client, Streams, Connect and MirrorMaker (needs .ci/tools kafka and sdk)
	cd gateway && $(GOTEST) -tags clients -parallel 4 -run '$(ONLY)' ./test/oracle

watermill-test: ## Run Watermill's Kafka test suite against the gateway
	cd gateway/test/watermill && $(GO) test -count=1 -timeout 30m ./...

celery-proof: ## Run TASKS Celery tasks through SQS on three nodes while a leader and a worker are killed (default 10000; needs .ci/tools)
	cd gateway && TEST_REQUIRE_TOOLS=1 $(GO) test -count=1 -vet=off -timeout 30m -v -tags clients -run '^TestCeleryLoses' ./cmd/millrace-gateway -celery-tasks $(or $(TASKS),10000)

outbox-proof: ## Kill relays, a node and PostgreSQL under load, ROUNDS times (default 20; needs PostgreSQL)
	cd gateway && TEST_REQUIRE_TOOLS=1 $(GO) test -count=1 -vet=off -timeout 1h -v -run '^TestCopyEquals' ./test/outbox -rounds $(or $(ROUNDS),20)

kafka-proof: ## Kill nodes and gateways KILLS times under Kafka producers and a group, and check what they saw (default 40; SEED=N)
	cd test/proof && $(GO) test -count=1 -vet=off -timeout 2h -v ./kafkatest -kills $(KILLS) -seed $(SEED)

schema-registry-test: ## Run the page "Use a schema registry" with Avro and Protobuf (needs .ci/tools registry)
	cd gateway && $(GO) test -count=1 -vet=off -v -tags clients -run '^TestSchemaRegistry$$' ./test/oracle -faults

kafka-group-proof: ## Kill and freeze members, gateways and leaders under Kafka 4's group protocols (needs .ci/tools kafka)
	cd gateway && $(GO) test -count=1 -vet=off -timeout 30m -v -tags clients -parallel 3 -run '^TestFaults' -skip Transactions ./test/oracle -faults

kafka-transaction-proof: ## Kill and freeze producers and servers under Kafka's transactional software (needs .ci/tools flink; ONLY=REGEXP)
	cd gateway && TEST_REQUIRE_TOOLS=1 $(GO) test -count=1 -vet=off -timeout 1h -v -tags clients -parallel 1 \
		-run '^TestFaultsUnderTransactions$$/$(ONLY)' ./test/oracle -faults

debezium-proof: ## Rebuild a table from Debezium's changes while its password changes and servers are killed (needs PostgreSQL and .ci/tools debezium)
	cd gateway && TEST_REQUIRE_TOOLS=1 $(GO) test -count=1 -vet=off -timeout 30m -v -tags clients -run '^TestDebezium$$/$(ONLY)' ./test/oracle -faults
