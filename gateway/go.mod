module github.com/millrace-mq/millrace/gateway

go 1.26.0

require github.com/millrace-mq/millrace v0.0.0

replace github.com/millrace-mq/millrace => ../
