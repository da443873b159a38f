package testenv

import "github.com/millrace-mq/millrace/internal/invariants"

func init() { invariants.Enable() }
