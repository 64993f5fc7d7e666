package bootstrap

import (
	"net/netip"
	"strings"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/shared/proxysetting"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
)

// The settings that are specific to gowaypoint and unknown to Istio's agent.
// Each is read from the environment or from ProxyConfig.proxyMetadata, which
// istiod copies into the environment of the pods that it deploys.
const (
	gowaypointEnvPrefix = "GOWAYPOINT_"
	envLogDenialReasons = gowaypointEnvPrefix + "ACCESS_LOG_REASON"
	envLogFailures      = gowaypointEnvPrefix + "LOG_FAILURES" // default true
	// A duration such as 10m.
	envMaxConnectionAge         = gowaypointEnvPrefix + "MAX_CONNECTION_AGE"
	envMaxConnectionStreams     = gowaypointEnvPrefix + "MAX_CONNECTION_STREAMS" // a number
	envConnectionLifetimeJitter = gowaypointEnvPrefix + "CONNECTION_JITTER"      // a percentage
	// Such as 127.0.0.1,169.254.10.0/24.
	envDynamicDNSAllowedRanges = gowaypointEnvPrefix + "DYNAMIC_DNS_ALLOW"
)

// defaultLifetimeJitterPercent is the default random variation of a
// connection's maximum lifetime, in percent. It keeps connections that were
// opened together, such as after a rollout, from all closing at the same time.
const defaultLifetimeJitterPercent = 20

// readGowaypointEnv reads the GOWAYPOINT_ settings and the Wasm fetch settings
// into b. The environment takes precedence over ProxyConfig.proxyMetadata.
func (b *Bootstrap) readGowaypointEnv(env envReader) {
	for name, value := range b.ProxyConfig.GetProxyMetadata() {
		if strings.HasPrefix(name, gowaypointEnvPrefix) && env.vars[name] == "" {
			env.vars[name] = value
		}
	}
	b.LogDenialReasons = env.getBool(envLogDenialReasons, false)
	b.readWasmLimits(env)
	b.DisableFailureLog = !env.getBool(envLogFailures, true)
	b.TrustedGateways = parseList(env, proxysetting.TrustedGateways, proxysetting.ParseGateways)
	b.KeepEscapedSlashes = parseList(env, proxysetting.KeepEscapedSlashes, proxysetting.ParseServices)
	b.readDynamicDNSRanges(env)
	b.ConnectionLifetime = compiled.ConnectionLifetime{
		Duration: nonNegativeOrDefault(env, envMaxConnectionAge, env.getDuration(envMaxConnectionAge, 0), 0),
		MaxRequests: uint32(min(nonNegativeOrDefault(env, envMaxConnectionStreams,
			env.getInt(envMaxConnectionStreams, 0), 0), 1<<30)), // fits in a uint32
		Jitter: nonNegativeOrDefault(env, envConnectionLifetimeJitter,
			env.getFloat(envConnectionLifetimeJitter, defaultLifetimeJitterPercent), defaultLifetimeJitterPercent),
	}
}

// parseList returns the entries of the named variable, and reports the invalid ones.
func parseList[T any](env envReader, name string, parse func(string) ([]T, []error)) []T {
	list, mistakes := parse(env.vars[name])
	for _, err := range mistakes {
		env.settingReports.add(true, "env "+name, env.vars[name], err.Error()+"; the other entries still apply")
	}
	return list
}

// readWasmLimits reads the variables that restrict Wasm fetching in Istio's
// agent. As in the agent, an invalid range is reported and the other ranges
// still apply. Istio 1.33 has renamed two of the variables, and reads both names.
func (b *Bootstrap) readWasmLimits(env envReader) {
	insecure := env.firstSet("TRAFFIC_EXTENSION_INSECURE_REGISTRIES", "WASM_INSECURE_REGISTRIES")
	for host := range strings.SplitSeq(env.vars[insecure], ",") {
		if host = strings.TrimSpace(host); host != "" {
			b.InsecureRegistries = append(b.InsecureRegistries, host)
		}
	}

	blocked := env.firstSet("BLOCKED_CIDRS_IN_TRAFFIC_EXTENSION_FETCH", "BLOCKED_CIDRS_IN_WASM_FETCH")
	for text := range strings.SplitSeq(env.vars[blocked], ",") {
		text = strings.TrimSpace(text)
		if p, err := netip.ParsePrefix(text); err == nil {
			b.WasmBlockedRanges = append(b.WasmBlockedRanges, p)
		} else if text != "" {
			env.settingReports.add(true, "env "+blocked, text, "invalid CIDR range; only the other ranges are blocked")
		}
	}

	const size = "ISTIO_WASM_MAX_BINARY_SIZE_BYTES"
	b.WasmMaxBytes = int64(nonNegativeOrDefault(env, size, env.getInt(size, 0), 0))
}

// readDynamicDNSRanges reads the environment variables that limit which IP
// addresses a dynamic DNS cluster may dial. Such a cluster resolves host names
// that clients choose. GOWAYPOINT_DYNAMIC_DNS_ALLOW lists ranges that may be
// dialed although they are forbidden by default, such as loopback addresses.
// HOST_IP is the node's address, which istiod adds to the pod's environment.
func (b *Bootstrap) readDynamicDNSRanges(env envReader) {
	if a, err := netip.ParseAddr(env.vars["HOST_IP"]); err == nil {
		b.NodeIP = a.Unmap()
	}
	b.DynamicDNSAllowedRanges = parseEnv(env, envDynamicDNSAllowedRanges, nil,
		func(text string) (list []netip.Prefix, err error) {
			for part := range strings.SplitSeq(text, ",") {
				part = strings.TrimSpace(part)
				p, err := netip.ParsePrefix(part)
				if a, bad := netip.ParseAddr(part); bad == nil {
					p, err = a.Prefix(a.BitLen())
				}
				if err != nil {
					return nil, err
				}
				list = append(list, p)
			}
			return list, nil
		})
}

// nonNegativeOrDefault returns v, the value of the named variable. If v is
// negative, it reports the variable and returns def.
func nonNegativeOrDefault[T time.Duration | int | float64](env envReader, name string, v, def T) T {
	if v >= 0 {
		return v
	}
	env.settingReports.add(true, "env "+name, env.vars[name], "must not be negative; using the default")
	return def
}
