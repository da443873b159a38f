package httpapi

import (
	"errors"

	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
)

type clusterInput struct {
	Topic string `query:"topic" doc:"List this topic's partitions. Default: the partitions of any topic that need attention."`
}

type clusterState struct {
	Clustered bool              `json:"clustered" doc:"false for a standalone broker, which has no status."`
	Status    *adminwire.Status `json:"status,omitzero" doc:"As millrace cluster status -o json prints it. A leader is named by its client address."`
}

// getCluster returns the status of the cluster. A standalone broker refuses the request as unsupported, which becomes
// clustered: false.
func getCluster(a admin, in *clusterInput) (clusterState, error) {
	status, err := adminwire.AskStatus(a.ctx, raw.Of(a.Client), in.Topic)
	if errors.Is(err, protocol.Unsupported) {
		return clusterState{}, nil
	}
	if err != nil {
		return clusterState{}, err
	}
	// Lists are empty, never null.
	status.Partitions = append([]adminwire.Partition{}, status.Partitions...)
	status.Metadata.Replicas = append([]adminwire.Replica{}, status.Metadata.Replicas...)
	for i := range status.Partitions {
		status.Partitions[i].Replicas = append([]adminwire.Replica{}, status.Partitions[i].Replicas...)
	}
	return clusterState{true, status}, nil
}

type transferInput struct {
	Topic     string `json:"topic" required:"yes" doc:"Empty for the metadata group."`
	Partition uint32 `json:"partition"`
	To        string `json:"to" required:"yes" doc:"The node's id, client address or peer address."`
}

func transferLeadership(a admin, in *transferInput) (noContent, error) {
	return noContent{}, a.Ask(a.ctx, protocol.OpClusterTransfer, in.Topic, &adminwire.Transfer{Partition: in.Partition, To: in.To}, nil)
}
