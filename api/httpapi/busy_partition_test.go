package httpapi_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestPagesReachAPartitionBesideABusyOne(t *testing.T) {
	for limit, value := range map[int]string{1: "beyond the limit", 100: megabyte} {
		run(t, func(t *testing.T, a *api) {
			a.topic("t", 2)
			a.ok(postMessages+"?partition=1", value)
			cursor := ""
			for range 10 {
				a.ok(postMessages+"?partition=0", "small")
				cursor = a.ok(fmt.Sprint(getMessages, "?limit=", limit, "&cursor=", cursor)).Header.Get("Millrace-Cursor")
			}
			require.Regexp(t, `\.1~`, cursor, "limit %d", limit)
		}, withBudget)
	}
}

func TestPagesAreFullWhicheverPartitionIsFirst(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 2)
		for range 90 {
			a.ok(postMessages+"?partition=1", "backlog")
		}
		cursor := ""
		for page := 1; page <= 10; page++ {
			a.ok(postMessages+"?partition=0", "new")
			cursor = a.ok(getMessages + "?limit=10&cursor=" + cursor).Header.Get("Millrace-Cursor")
			require.Regexp(t, fmt.Sprintf(`^%d\.%d~`, page, 9*page), cursor)
		}
	})
}
