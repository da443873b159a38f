module github.com/millrace-mq/millrace/test/browser

go 1.27.0

replace github.com/millrace-mq/millrace => ../..

require (
	github.com/millrace-mq/millrace v0.0.0-00010101000000-000000000000
	github.com/stretchr/testify v1.12.1
)

require (
	github.com/cespare/xxhash/v2 v2.3.0 // indirect
	go.yaml.in/yaml/v3 v3.0.5 // indirect
	golang.org/x/sys v0.51.0 // indirect
)
