package bootstrap

import (
	"fmt"
	"maps"
	"net"
	"strings"
	"testing"
)

// FuzzPodInfo verifies that arbitrary labels and annotations survive a round
// trip through the downward API file format.
func FuzzPodInfo(f *testing.F) {
	f.Add("app", "web", "note", "a \"quoted\" one\nwith = lines\x00")
	f.Add("", "", "a/b.c", "\xff")
	f.Fuzz(func(t *testing.T, k1, v1, k2, v2 string) {
		want := map[string]string{}
		var file strings.Builder
		for k, v := range map[string]string{k1: v1, k2: v2} {
			if strings.ContainsAny(k, "=\n") {
				return // Kubernetes does not allow such a key
			}
			want[k] = v
			fmt.Fprintf(&file, "%s=%q\n", k, v)
		}
		got, err := parseDownwardAPIFile(file.String())
		if err != nil || !maps.Equal(got, want) {
			t.Errorf("parseDownwardAPIFile(%q) = %q, %v, want %q", file.String(), got, err, want)
		}
	})
}

// FuzzLoad verifies that Load never panics, and returns either settings or an
// error for any ProxyConfig, flags and environment.
func FuzzLoad(f *testing.F) {
	f.Add(`{"concurrency": 2, "proxyMetadata": {"A": "b"}}`, "--serviceCluster x", "GOWAYPOINT_MAX_CONNECTION_AGE=1m")
	f.Add(`discoveryAddress: istiod.istio-system.svc:15012`, "--log_output_level=default:debug",
		"ISTIO_METAJSON_LABELS={}")
	f.Add(`{proxyMetadata: {}, extraStatTags: []}`, "", "")
	f.Add(`{"terminationDrainDuration": "-5s"}`, "--domain", "SECRET_TTL=x")
	f.Add(`{"proxyStatsMatcher": {"inclusionRegexps": ["("]}}`, "", "ISTIO_CPU_LIMIT=-1")
	f.Fuzz(func(t *testing.T, proxyConfig, flags, env string) {
		b, err := Load(Options{
			RootDir: "testdata/none",
			Version: "1.0.0",
			Args: append([]string{
				"proxy", "waypoint", "--domain", "shop.svc.cluster.local",
			}, strings.Fields(flags)...),
			InterfaceAddrs: func() ([]net.Addr, error) { return nil, nil },
			Env: []string{"PROXY_CONFIG=" + proxyConfig, "POD_NAME=w-1", "POD_NAMESPACE=shop", "SERVICE_ACCOUNT=w",
				"INSTANCE_IP=10.0.0.1",
				"WAYPOINT_ALLOW_NO_GATEWAY_NAME=true", env},
		})
		if (err == nil) != (b != nil) {
			t.Errorf("Load() = %v, %v, want either settings or an error", b, err)
		}
	})
}

func TestEmptyProxyConfigValues(t *testing.T) {
	config := defaultProxyConfig()
	for _, text := range []string{
		`{proxyMetadata: {A: b}, caCertificatesPem: [a]}`,
		`{proxyMetadata: {}, caCertificatesPem: []}`,
	} {
		if err := mergeProxyConfig(config, "test", []byte(text), new(settingReportList)); err != nil {
			t.Fatal(err)
		}
	}
	if got := config.GetProxyMetadata(); got["A"] != "b" {
		t.Errorf("proxyMetadata = %v, want the earlier entry", got)
	}
	if got := config.GetCaCertificatesPem(); len(got) != 0 {
		t.Errorf("caCertificatesPem = %q, want none", got)
	}
}
