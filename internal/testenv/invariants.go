package testenv

import "github.com/millrace-mq/millrace/internal/base/invariants"

func init() { invariants.Enable() }
