package settingrules_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

func TestWhatACompleteDeclarationLeavesOfAQueue(t *testing.T) {
	type list = protocol.SubscriptionSettings
	on := func(id protocol.SettingID) protocol.Setting { return protocol.Setting{ID: id, Value: 1} }
	off := func(id protocol.SettingID) protocol.Setting { return protocol.Setting{ID: id} }
	ordered, unlimited := on(protocol.SettingOrdered), off(protocol.SettingMaxAttempts)
	protecting := list{on(protocol.SettingRetain), on(protocol.SettingLeaseCommitted)}
	for name, c := range map[string]struct{ stored, declared, want list }{
		"turned off":          {list{off(protocol.SettingInheritKey), off(protocol.SettingInheritPriority), off(protocol.SettingRetain)}, nil, nil},
		"named default":       {list{on(protocol.SettingInheritKey)}, nil, nil},
		"still named":         {nil, list{on(protocol.SettingInheritKey)}, list{on(protocol.SettingInheritKey)}},
		"protecting":          {protecting, nil, protecting},
		"ordered without gap": {list{ordered, unlimited}, list{ordered}, list{ordered, unlimited}},
	} {
		got := settingrules.SettingsAfterComplete("t", &protocol.SubscriptionSpec{Settings: c.stored}, &protocol.SubscriptionSpec{Settings: c.declared})
		require.ElementsMatch(t, c.want, got, name)
	}
}

func TestACompleteDeclarationKeepsWhatProtectsATopic(t *testing.T) {
	protecting := protocol.TopicSettings{
		{ID: protocol.SettingDurability, Value: 3},
		{ID: protocol.SettingIDWindow, Value: 86_400_000},
		{ID: protocol.SettingDestination, Value: 1},
		{ID: protocol.SettingRequireMatch, Value: 1},
	}
	require.Empty(t, settingrules.CompleteTopic(protecting, nil, protocol.TopicSettings{{ID: protocol.SettingReplicaAck, Value: 1}}))

	weaker := protocol.TopicSettings{{ID: protocol.SettingDurability}, {ID: protocol.SettingIDWindow}, {ID: protocol.SettingReplicaAck, Value: 1}}
	require.Len(t, settingrules.CompleteTopic(weaker, nil, nil), len(weaker))
}
