package bootstrap

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"
	"time"
)

// An envReader reads typed values from environment variables. Like Istio's env
// package, it reports a value that does not parse and uses the default instead.
type envReader struct {
	vars           map[string]string
	settingReports *settingReportList
}

func newEnvReader(list []string, rep *settingReportList) envReader {
	e := envReader{vars: map[string]string{}, settingReports: rep}
	for _, kv := range list {
		if k, v, ok := strings.Cut(kv, "="); ok {
			e.vars[k] = v
		}
	}
	return e
}

func (e envReader) getString(name, def string) string { return cmp.Or(e.vars[name], def) }

// firstSet returns name if that variable is set, even to the empty string, and otherwise
// oldName. Istio's agent reads a renamed variable in the same way.
func (e envReader) firstSet(name, oldName string) string {
	if _, isSet := e.vars[name]; isSet {
		return name
	}
	return oldName
}

func parseEnv[T any](e envReader, name string, def T, parse func(string) (T, error)) T {
	text := e.vars[name]
	if text == "" {
		return def
	}
	v, err := parse(text)
	if err != nil {
		e.settingReports.add(true, "env "+name, text, fmt.Sprintf("invalid value (%v); using the default %v", err, def))
		return def
	}
	return v
}

func (e envReader) getBool(name string, def bool) bool {
	return parseEnv(e, name, def, strconv.ParseBool)
}
func (e envReader) getInt(name string, def int) int { return parseEnv(e, name, def, strconv.Atoi) }
func (e envReader) getFloat(name string, def float64) float64 {
	return parseEnv(e, name, def, func(s string) (float64, error) { return strconv.ParseFloat(s, 64) })
}
func (e envReader) getDuration(name string, def time.Duration) time.Duration {
	return parseEnv(e, name, def, time.ParseDuration)
}

func (e envReader) getPort(name string, def int) int {
	return parseEnv(e, name, def, func(s string) (int, error) {
		n, err := strconv.Atoi(s)
		if err == nil && (n < 0 || n > 65535) {
			err = fmt.Errorf("port must not exceed 65535")
		}
		return n, err
	})
}

// varsWithPrefix returns the variables whose names begin with prefix, keyed by
// the rest of the name.
func (e envReader) varsWithPrefix(prefix string) map[string]string {
	out := map[string]string{}
	for k, v := range e.vars {
		if name, ok := strings.CutPrefix(k, prefix); ok && name != "" {
			out[name] = v
		}
	}
	return out
}

// unsupportedEnvVars lists the environment variables that Istio's pilot-agent
// reads but gowaypoint ignores. The field harmless is the one value of a
// variable for which ignoring it makes no difference. The proxy reports any
// other value as unsupported configuration.
var unsupportedEnvVars = map[string]struct {
	harmless string
	warn     bool
	reason   string
}{
	"PROV_CERT": {
		"", true, "gowaypoint only authenticates to istiod with the service account token",
	},
	"XDS_AUTH_PROVIDER": {
		"", true, "gowaypoint only authenticates to istiod with the service account token",
	},
	"CREDENTIAL_FETCHER_TYPE":      {"JWT", true, "only the mounted service account token is used"},
	"CREDENTIAL_IDENTITY_PROVIDER": {"", false, "only the mounted service account token is used"},
	"PKCS8_KEY": {
		"", false, "private keys always use PKCS #8, which is only visible through OUTPUT_CERTS",
	},
	"PILOT_CERT_PROVIDER": {
		"istiod", false, "the root certificate is always read from the mounted files",
	},
	"ISTIO_META_DNS_CAPTURE":           {"false", false, "a waypoint does not run a DNS proxy"},
	"ISTIO_META_ENABLE_DNS_SERVER":     {"false", false, "a waypoint does not run a DNS proxy"},
	"DNS_PROXY_ADDR":                   {"", false, "a waypoint does not run a DNS proxy"},
	"DNS_FORWARD_PARALLEL":             {"", false, "a waypoint does not run a DNS proxy"},
	"DNS_FORWARD_TIMEOUT":              {"", false, "a waypoint does not run a DNS proxy"},
	"ISTIO_META_ENABLE_SELF_DISCOVERY": {"false", false, "not used by a waypoint"},
	"PROXY_CONFIG_XDS_AGENT": {
		"false", true,
		"trust bundles sent over PCDS are ignored; list additional roots in caCertificatesPem in ProxyConfig",
	},
	"GRPC_XDS_BOOTSTRAP":       {"", false, "proxyless gRPC is not supported"},
	"DISABLE_ENVOY":            {"false", true, "ignored; the proxy always runs"},
	"ISTIO_BOOTSTRAP":          {"", true, "gowaypoint does not use an Envoy bootstrap configuration"},
	"ISTIO_BOOTSTRAP_OVERRIDE": {"", true, "gowaypoint does not use an Envoy bootstrap configuration"},
	"CLOUD_PLATFORM": {
		"none", false, "cloud metadata servers are not queried; istiod derives the locality from the node's labels",
	},
	"TOKEN_AUDIENCES": {
		"", false, "token exchange is not supported; the service account token is sent to the CA as is",
	},
	"PILOT_AGENT_MERGE_ENVOY_STATS": {"true", false, "port 15020 always serves all metrics"},
	"ENVOY_SKIP_DEPRECATED_LOGS": {
		"", false, "this variable is ignored, because gowaypoint logs no deprecation warnings; unsupported fields are listed at /census",
	},
	"ENVOY_SECURE_METRICS_PORT": {
		"0", true, "the mTLS metrics port is not supported; scrape port 15090 instead",
	},
	"ENVOY_SECURE_MERGED_METRICS_PORT": {
		"0", true, "the mTLS metrics port is not supported; scrape port 15020 instead",
	},
	"ISTIO_META_OUTLIER_LOG_PATH": {
		"", true, "no outlier log is written; ejected endpoints are listed at /clusters on the admin port",
	},
	"ISTIO_META_LOAD_STATS_CONFIG_JSON":       {"", true, "load reporting (LRS) is not supported"},
	"ENVOY_STATUS_PORT_ENABLE_PROXY_PROTOCOL": {"false", true, "the health port does not support the PROXY protocol"},
	"PEER_METADATA_DISCOVERY":                 {"true", false, "always enabled for a waypoint"},

	"WASM_MODULE_EXPIRY":                         {"", false, fixedModuleFetching},
	"WASM_PURGE_INTERVAL":                        {"", false, fixedModuleFetching},
	"WASM_HTTP_REQUEST_TIMEOUT":                  {"", false, fixedModuleFetching},
	"WASM_HTTP_REQUEST_MAX_RETRIES":              {"", false, fixedModuleFetching},
	"TRAFFIC_EXTENSION_MODULE_EXPIRY":            {"", false, fixedModuleFetching},
	"TRAFFIC_EXTENSION_PURGE_INTERVAL":           {"", false, fixedModuleFetching},
	"TRAFFIC_EXTENSION_HTTP_REQUEST_TIMEOUT":     {"", false, fixedModuleFetching},
	"TRAFFIC_EXTENSION_HTTP_REQUEST_MAX_RETRIES": {"", false, fixedModuleFetching},
}

const fixedModuleFetching = "the timeouts, retries and cache for Wasm modules are not configurable"

func (e envReader) reportUnsupportedEnvVars() {
	for name, n := range unsupportedEnvVars {
		if v := e.vars[name]; v != "" && v != n.harmless {
			e.settingReports.add(n.warn, "env "+name, v, n.reason)
		}
	}
}
