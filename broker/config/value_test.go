package config

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/parse"
)

func TestSizes(t *testing.T) {
	for text, want := range map[string]int64{
		"0": 0, "4096": 4096, "1_000_000": 1_000_000, "64k": 65536, "64K": 65536, "64KiB": 65536, "64kib": 65536,
		"64kB": 64000, "8MiB": 8 << 20, "8 MiB": 8 << 20, "1GB": 1_000_000_000, "1g": 1 << 30, "2TiB": 2 << 40, "7B": 7,
		"9223372036854775807": 1<<63 - 1,
	} {
		got, err := parse.Size(text)
		require.NoError(t, err, text)
		require.Equal(t, want, got, text)
		again, err := parse.Size(FormatSize(got))
		require.NoError(t, err)
		require.Equal(t, got, again)
	}
	for _, text := range []string{"", "MiB", "-1", "1.5", "1__0", "_1", "1_", "1GBB", "9223372036854775808", "8388608TiB", "0x10", "1 2"} {
		_, err := parse.Size(text)
		require.Error(t, err, text)
	}
	_, err := parse.Size("64 KiBs")
	require.EqualError(t, err, `not a size (unknown unit " KiBs"; try "64KiB")`)
}

func TestCountsArePowersOfTen(t *testing.T) {
	for text, want := range map[string]int64{"12": 12, "1_000_000": 1e6, "1M": 1e6, "10k": 1e4, "2G": 2e9} {
		got, err := parse.Count(text)
		require.NoError(t, err, text)
		require.Equal(t, want, got, text)
	}
	for _, text := range []string{"", "k", "1MiB", "1e6", "-3"} {
		_, err := parse.Count(text)
		require.Error(t, err, text)
	}
}

func TestDurations(t *testing.T) {
	for text, want := range map[string]time.Duration{
		"0": 0, "250ms": 250 * time.Millisecond, "30s": 30 * time.Second, "7d": 168 * time.Hour, "1w1d": 192 * time.Hour,
		"1h30m": 90 * time.Minute, "1_000us": time.Millisecond, "5µs": 5 * time.Microsecond, "0s": 0,
	} {
		got, err := parse.Duration(text)
		require.NoError(t, err, text)
		require.Equal(t, want, got, text)
		again, err := parse.Duration(parse.FormatDuration(got))
		require.NoError(t, err)
		require.Equal(t, got, again)
	}
	for _, text := range []string{"", "10", "s", "-1s", "1m1d", "300y", "200000d", "106751d24h"} {
		_, err := parse.Duration(text)
		require.Error(t, err, text)
	}
	require.Equal(t, "1d1h1m1s1ms1us1ns", parse.FormatDuration(25*time.Hour+time.Minute+time.Second+time.Millisecond+time.Microsecond+1))
}

func TestAddresses(t *testing.T) {
	for _, text := range []string{"127.0.0.1:7654", ":0", "localhost:1", "[::1]:7654", "[fe80::1%eth0]:1", "broker-1.example.org:65535"} {
		require.NoError(t, checkAddress(text), text)
	}
	for _, text := range []string{"localhost", "a:b", ":65536", "::1:7654", "[::1:7654", "[127.0.0.1]:1", "a b:1", "/tmp/x:1", "ho\x00st:1", "a:-1", "a:"} {
		require.Error(t, checkAddress(text), text)
	}
}

func TestTopicPatterns(t *testing.T) {
	var zero TopicPatterns
	require.False(t, zero.Match("x"))
	require.Equal(t, "off", zero.String())
	p, err := ParseTopicPatterns("logs.* , e[0-9]")
	require.NoError(t, err)
	require.Equal(t, "logs.*,e[0-9]", p.String())
	require.True(t, p.Match("logs.web"))
	require.True(t, p.Match("e7"))
	require.False(t, p.Match("e77"))
	for _, bad := range []string{"a,,b", "[", ","} {
		_, err := ParseTopicPatterns(bad)
		require.Error(t, err, bad)
	}
}

func TestZeroIsAcceptedOnlyWhereDefined(t *testing.T) {
	for _, k := range Keys() {
		if k.Max == 0 || k.Min <= 0 {
			continue
		}
		err := k.assign(Default(), "0")
		if k.Zero != "" {
			require.NoError(t, err, k.Name)
		} else {
			require.ErrorContains(t, err, "out of range", k.Name)
		}
	}
}

func TestNearest(t *testing.T) {
	names := []string{"storage.data_dir", "storage.write_behind", "durability", "legacy"}
	require.Equal(t, "storage.data_dir", parse.Nearest("storage.datadir", names))
	require.Equal(t, "storage.data_dir", parse.Nearest("data-dir", names))
	require.Equal(t, "durability", parse.Nearest("Durabilty", names))
	require.Empty(t, parse.Nearest("x", names))
	require.Empty(t, parse.Nearest("", names))
	require.Empty(t, parse.Nearest("completely.different", names))
}

func TestBooleanWordsAreNotTopicPatterns(t *testing.T) {
	for text, want := range map[string]string{
		"all": "did you mean on?", "Never": "did you mean off?", "a.*;b.*": "semicolon", "a.* b.*": "space", "a, 'b.*'": "quote", `["a.*"]`: "quote",
		"maybe": "did you mean on or off?", "logs.*,on": "on cannot be combined", "off, events": "off cannot be combined", "logs.*,true": "did you mean on?",
		"two words": "a pattern or a topic name", "_millrace": "a pattern or a topic name", "a/b": "a pattern or a topic name",
	} {
		_, err := ParseTopicPatterns(text)
		require.ErrorContains(t, err, want, text)
	}
	for _, text := range []string{"on", "off", "orders", "logs.*,events", "[t]rue", "[_]x*", "?"} {
		_, err := ParseTopicPatterns(text)
		require.NoError(t, err, text)
	}
	p, err := ParseTopicPatterns("[t]rue")
	require.NoError(t, err)
	require.True(t, p.Match("true"))
}

func TestNearestBreaksTiesByPrefixAndSuffix(t *testing.T) {
	require.Equal(t, "key", parse.Nearest("ky", []string{"H", "k", "key"}))
	require.Equal(t, "count", parse.Nearest("cout", []string{"coat", "count"}))
}
