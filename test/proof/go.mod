module github.com/millrace-mq/millrace/test/proof

go 1.27.0

replace github.com/millrace-mq/millrace => ../..

require (
	github.com/millrace-mq/millrace v0.0.0-00010101000000-000000000000
	github.com/stretchr/testify v1.12.1
	github.com/twmb/franz-go v1.22.6
	github.com/twmb/franz-go/pkg/kmsg v1.15.3
	golang.org/x/sys v0.51.0
)

require (
	github.com/cespare/xxhash/v2 v2.3.0 // indirect
	github.com/edsrzf/mmap-go v1.2.0 // indirect
	github.com/klauspost/compress v1.21.1 // indirect
	github.com/pierrec/lz4/v4 v4.2.1 // indirect
	go.yaml.in/yaml/v3 v3.0.5 // indirect
)
