// Keeps Go's tools out of node_modules, which contains Go files.
module github.com/millrace-mq/millrace/client/typescript
