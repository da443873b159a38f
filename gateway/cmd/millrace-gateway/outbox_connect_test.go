package main

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestHostaddrReplacesOnlyTheAddress(t *testing.T) {
	for text, want := range map[string][]string{ // the address and the certificate's name of each attempt
		"host=a,b hostaddr=192.0.2.1,192.0.2.2 sslmode=verify-full": {"192.0.2.1", "a", "192.0.2.2", "b"},
		"host=a,a hostaddr=192.0.2.1,192.0.2.2 sslmode=verify-full": {"192.0.2.1", "a", "192.0.2.2", "a"},
		"postgres://a,b/shop?hostaddr=,192.0.2.2&sslmode=prefer":    {"a", "a", "a", "192.0.2.2", "b", "192.0.2.2"},
		"host=/tmp hostaddr=192.0.2.1 sslmode=verify-full":          {"192.0.2.1", "192.0.2.1"},
		"postgres:///shop?hostaddr=192.0.2.1,::1&sslmode=disable":   {"192.0.2.1", "::1"},
	} {
		config, err := databaseConnector{variable: text}.config()
		require.NoError(t, err)
		got := []string{config.Host}
		if config.TLSConfig != nil {
			got = append(got, config.TLSConfig.ServerName)
		}
		for _, attempt := range config.Fallbacks {
			got = append(got, attempt.Host)
			if attempt.TLSConfig != nil {
				got = append(got, attempt.TLSConfig.ServerName)
			}
		}
		require.Equal(t, want, got, text)
		require.NotContains(t, config.RuntimeParams, "hostaddr")
	}
}

func TestConnectTimeoutLeavesTimeForOtherHosts(t *testing.T) {
	timeouts := map[string]time.Duration{"0": 5 * time.Second, "2": 2 * time.Second, "60": 10 * time.Second}
	for text, want := range timeouts {
		config, err := databaseConnector{variable: "host=a connect_timeout=" + text}.config()
		require.NoError(t, err)
		require.Equal(t, want, config.ConnectTimeout)
	}
}
