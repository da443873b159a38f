package wire

import (
	"fmt"
	"strconv"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/rpc"
)

// explainNewerSetting rewrites the refusal of a setting that this client knows and its broker does not.
func explainNewerSetting(e *protocol.Error) {
	found := rpc.UnknownSetting.Submatches(e)
	if found == nil {
		return
	}
	id, err := strconv.ParseUint(found[2], 10, 16)
	spec := protocol.SettingID(id).Spec()
	if err != nil || spec == nil {
		return
	}
	owner := "topic"
	if spec.ID >= protocol.SettingVisibility {
		owner = "queue"
	}
	if (owner == "topic") != (found[1] == "topic") { // it is in the wrong list, which no upgrade helps
		return
	}
	e.Setting = spec.Name
	e.Detail = fmt.Sprintf("this broker is too old for the %s setting %s", owner, spec.Name)
	e.Hint = "upgrade the broker (in a cluster, every node), or leave the setting out"
}
