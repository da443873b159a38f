package repair_test

import (
	"github.com/millrace-mq/millrace/broker/repair"
	"github.com/millrace-mq/millrace/cmd/millrace/inspect"
)

func init() { repair.Command, repair.RunCommand = inspect.RepairCommand, inspect.Repair }
