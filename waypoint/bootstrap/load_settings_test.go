package bootstrap

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"google.golang.org/protobuf/encoding/protojson"
	meshv1 "istio.io/api/mesh/v1alpha1"
)

// TestFixtures runs the fixtures in testdata. Each starts with a description.
// The input sections are "args" (one argument per line), "env", and files named
// by their path under the root. The expected output is in "node", "settings"
// and "reports", or in "error".
func TestFixtures(t *testing.T) {
	golden.RunFiles(t, "testdata/*.txt", func(t *testing.T, text string) string {
		o := Options{
			RootDir: t.TempDir(),
			Version: "0.1.0",
			InterfaceAddrs: func() ([]net.Addr, error) {
				return []net.Addr{
					&net.IPNet{IP: net.IPv4(127, 0, 0, 1)}, &net.IPNet{IP: net.ParseIP("10.244.1.7")},
					&net.IPNet{IP: net.ParseIP("fe80::1")}, &net.IPNet{IP: net.ParseIP("fd00::7")},
				}, nil
			},
		}
		in := golden.Parse(text)
		out := golden.Archive{Description: in.Description}
		for _, s := range in.Sections {
			switch s.Name {
			case "node", "settings", "reports", "error":
				continue
			case "args":
				for line := range strings.Lines(s.Text) {
					o.Args = append(o.Args, strings.Trim(strings.TrimSuffix(line, "\n"), `"`))
				}
			case "env":
				for line := range strings.Lines(s.Text) {
					o.Env = append(o.Env, strings.TrimSuffix(line, "\n"))
				}
			default:
				testutil.WriteFile(t, filepath.Join(o.RootDir, s.Name), s.Text)
			}
			out.Add(s.Name, s.Text)
		}
		return out.String() + strings.ReplaceAll(loadAndFormatBootstrap(t, o), o.RootDir, "ROOT")
	})
}

func TestKeySettings(t *testing.T) {
	const (
		pod  = "POD_NAME=wp-1 POD_NAMESPACE=app INSTANCE_IP=10.0.0.9 WAYPOINT_ALLOW_NO_GATEWAY_NAME=true "
		p256 = "{ECDSA:true UseCurveP384:false RSABits:2048}"
		p384 = "{ECDSA:true UseCurveP384:true RSABits:2048}"
	)
	for env, want := range map[string][]string{
		"":                           {p256},
		"ECC_CURVE=P384":             {p384},
		"ECC_CURVE=P521":             {p256, "warning: env ECC_CURVE=P521"},
		"WORKLOAD_RSA_KEY_SIZE=3072": {"{ECDSA:false UseCurveP384:false RSABits:3072}"},
		"WORKLOAD_RSA_KEY_SIZE=2048 ECC_SIGNATURE_ALGORITHM=ECDSA": {p256},
	} {
		got := loadAndFormatBootstrap(t, Options{
			RootDir: t.TempDir(),
			Args:    []string{"waypoint", "--domain=app.svc.cluster.local"},
			Env:     strings.Fields(pod + env),
		})
		for _, part := range want {
			if !strings.Contains(got, part) {
				t.Errorf("with %q, the settings lack %q:\n%s", env, part, got)
			}
		}
	}
}

func loadAndFormatBootstrap(t *testing.T, o Options) string {
	b, err := Load(o)
	if err != nil {
		// Protobuf deliberately varies these spaces.
		return "-- error --\n" + strings.ReplaceAll(err.Error(), "\u00a0", " ") + "\n"
	}
	js, err := protojson.Marshal(b.Node)
	testutil.NoError(t, err)
	var out strings.Builder
	var pretty bytes.Buffer
	testutil.NoError(t, json.Indent(&pretty, canonicalJSON(t, js), "", "  "))
	fmt.Fprintf(&out, "-- node --\n%s\n-- settings --\n", pretty.String())
	id := b.Identity
	fmt.Fprintf(&out, "discovery %s as %s plaintext=%v cluster=%s headers=%v keepalive=%v/%v root=%q\n",
		b.Discovery.Address, b.Discovery.ServerName,
		b.Discovery.Plaintext, b.Discovery.ClusterID, b.Discovery.Headers, b.Discovery.KeepaliveInterval,
		b.Discovery.KeepaliveTimeout, b.Discovery.RootCA)
	fmt.Fprintf(&out, "token %s\n", b.Discovery.TokenFile)
	fmt.Fprintf(&out, "ca %s as %s headers=%v identity=%s/%s/%s key=%+v ttl=%v grace=%g±%g mounted=%v output=%q\n",
		id.CSR.Address, id.CSR.ServerName,
		id.CSR.Headers, id.CSR.TrustDomain, id.CSR.Namespace, id.CSR.ServiceAccount, id.CSR.KeyKind, id.CSR.TTL,
		id.CSR.RenewalGraceRatio, id.CSR.GraceJitter, id.FileMountedCerts, id.OutputDir)
	fmt.Fprintf(&out, "ports %+v\ndrain %+v\nconcurrency %d compliance %q extraAnchors %d\n", b.Ports, b.Drain,
		b.Concurrency, b.CompliancePolicy, len(b.ExtraTrustAnchors))
	fmt.Fprintf(&out, "stats %+v\n", b.Stats)
	fmt.Fprintf(&out, "log %q components %q agent %q json=%v\n", b.Flags.ProxyLogLevel, b.Flags.ProxyComponentLogLevel,
		b.Flags.LogOutputLevel, b.Flags.LogAsJSON)
	out.WriteString("-- reports --\n")
	for _, r := range b.UnsupportedSettings {
		fmt.Fprintf(&out, "%s: %s=%s: %s\n", map[bool]string{false: "info", true: "warning"}[r.ShouldLogAsWarning], r.Setting,
			r.Value, r.Reason)
	}
	return out.String()
}

// canonicalJSON sorts the object members of js and removes protojson's random
// spacing.
func canonicalJSON(t *testing.T, js []byte) []byte {
	var v any
	testutil.NoError(t, json.Unmarshal(js, &v))
	out, err := json.Marshal(v)
	testutil.NoError(t, err)
	return out
}

// TestEveryProxyConfigFieldIsClassified verifies that a field added by a new
// API version cannot be released without an entry in proxyConfigFieldSupport.
func TestEveryProxyConfigFieldIsClassified(t *testing.T) {
	fields := (&meshv1.ProxyConfig{}).ProtoReflect().Descriptor().Fields()
	known := map[string]bool{}
	for i := range fields.Len() {
		name := string(fields.Get(i).Name())
		known[name] = true
		if _, ok := proxyConfigFieldSupport[name]; !ok {
			t.Errorf("ProxyConfig.%s is not in proxyConfigFieldSupport", name)
		}
	}
	for name := range proxyConfigFieldSupport {
		if !known[name] {
			t.Errorf("%s is not a field of ProxyConfig", name)
		}
	}
}

func TestParseFlags(t *testing.T) {
	for _, tc := range []struct {
		args string // separated by "|"
		want func(Flags) bool
		rep  int
		err  string
	}{
		{
			args: "proxy|waypoint|--proxyComponentLogLevel||--log_as_json",
			want: func(f Flags) bool { return f.ProxyComponentLogLevel == "" && f.LogAsJSON && f.Role == "waypoint" },
		},
		{
			args: "waypoint|--domain=a.svc|--concurrency|3",
			want: func(f Flags) bool { return f.Domain == "a.svc" && f.Concurrency == 3 },
		},
		{
			args: "proxy|--unknown|value|waypoint|--other=1",
			want: func(f Flags) bool { return f.Role == "waypoint" },
			rep:  2,
		},
		{args: "proxy|sidecar", err: `role "sidecar" is not supported`},
		{args: "proxy", err: `role "" is not supported`},
		{args: "waypoint|extra", err: "unexpected argument"},
		{args: "waypoint|--concurrency=-1", err: "must be a number"},
		{args: "waypoint|--domain", err: "requires a value"},
		{args: "waypoint|--profiling=false", want: func(Flags) bool { return true }, rep: 1},
	} {
		f, rep, err := ParseFlags(strings.Split(tc.args, "|"))
		switch {
		case tc.err != "":
			if err == nil || !strings.Contains(err.Error(), tc.err) {
				t.Errorf("%s: error %v, want %q", tc.args, err, tc.err)
			}
		case err != nil:
			t.Errorf("ParseFlags(%q) failed: %v", tc.args, err)
		case !tc.want(f) || len(rep) != tc.rep:
			t.Errorf("ParseFlags(%q) = %+v, %v, want the test case's flags and %v reports", tc.args, f, rep, tc.rep)
		}
	}
}

// TestLoadReadsGowaypointEnvVars verifies that GOWAYPOINT_ settings are read
// from the environment and from ProxyConfig, and that invalid values are
// reported.
func TestLoadReadsGowaypointEnvVars(t *testing.T) {
	life := func(age time.Duration, streams uint32, jitter float64) compiled.ConnectionLifetime {
		return compiled.ConnectionLifetime{Duration: age, MaxRequests: streams, Jitter: jitter}
	}
	for _, c := range []struct {
		env      string
		reasons  bool
		quiet    bool
		life     compiled.ConnectionLifetime
		allowed  string
		reported bool
	}{
		{env: "A=b", life: life(0, 0, 20)},
		{env: "GOWAYPOINT_ACCESS_LOG_REASON=true", reasons: true, life: life(0, 0, 20)},
		{
			env:     `PROXY_CONFIG={"proxyMetadata":{"GOWAYPOINT_ACCESS_LOG_REASON":"true"}}`,
			reasons: true,
			life:    life(0, 0, 20),
		},
		{env: "GOWAYPOINT_LOG_FAILURES=false", quiet: true, life: life(0, 0, 20)},
		{
			env:      `PROXY_CONFIG={"proxyMetadata":{"GOWAYPOINT_LOG_FAILURES":"maybe"}}`,
			life:     life(0, 0, 20),
			reported: true,
		},
		{env: "GOWAYPOINT_MAX_CONNECTION_AGE=10m", life: life(10*time.Minute, 0, 20)},
		{
			env:  `PROXY_CONFIG={"proxyMetadata":{"GOWAYPOINT_MAX_CONNECTION_STREAMS":"5000","GOWAYPOINT_CONNECTION_JITTER":"0"}}`,
			life: life(0, 5000, 0),
		},
		{env: "GOWAYPOINT_MAX_CONNECTION_AGE=10", life: life(0, 0, 20), reported: true},
		{env: "GOWAYPOINT_MAX_CONNECTION_STREAMS=-1", life: life(0, 0, 20), reported: true},
		{
			env:     "GOWAYPOINT_DYNAMIC_DNS_ALLOW=127.0.0.1, fe80::/10",
			life:    life(0, 0, 20),
			allowed: "[127.0.0.1/32 fe80::/10]",
		},
		{env: "GOWAYPOINT_DYNAMIC_DNS_ALLOW=localhost", life: life(0, 0, 20), reported: true},
	} {
		b := loadWithEnv(t, c.env)
		if b.LogDenialReasons != c.reasons {
			t.Errorf("with %s: LogDenialReasons = %v, want %v", c.env, b.LogDenialReasons, c.reasons)
		}
		if b.DisableFailureLog != c.quiet {
			t.Errorf("with %s: DisableFailureLog = %v, want %v", c.env, b.DisableFailureLog, c.quiet)
		}
		if b.ConnectionLifetime != c.life {
			t.Errorf("with %s: ConnectionLifetime = %+v, want %+v", c.env, b.ConnectionLifetime, c.life)
		}
		if got, want := fmt.Sprint(b.DynamicDNSAllowedRanges), cmp.Or(c.allowed, "[]"); got != want {
			t.Errorf("with %s: DynamicDNSAllowedRanges = %s, want %s", c.env, got, want)
		}
		if reported := slices.ContainsFunc(b.UnsupportedSettings, func(r SettingReport) bool {
			return strings.Contains(r.Setting, gowaypointEnvPrefix)
		}); reported != c.reported {
			t.Errorf("with %s: unsupported settings = %v, want the variable reported = %v",
				c.env, b.UnsupportedSettings, c.reported)
		}
	}
}

// TestMaxConnectionsSettingPrecedence verifies the precedence of the three
// settings for the downstream connection limit. From highest to lowest, they
// are ProxyConfig's connectionSettings,
// ISTIO_META_GLOBAL_DOWNSTREAM_MAX_CONNECTIONS, and the runtime value
// overload.global_downstream_max_connections.
func TestMaxConnectionsSettingPrecedence(t *testing.T) {
	const (
		setting = `"connectionSettings":{"globalDownstreamConnectionLimit":7}`
		meta    = `"proxyMetadata":{"ISTIO_META_GLOBAL_DOWNSTREAM_MAX_CONNECTIONS":"8"}`
		runtime = `"runtimeValues":{"overload.global_downstream_max_connections":"9"}`
	)
	for _, c := range []struct {
		env      string
		want     int
		reported bool
	}{
		{"A=b", 0, false},
		{"PROXY_CONFIG={" + setting + "," + meta + "," + runtime + "}", 7, false},
		{"PROXY_CONFIG={" + meta + "," + runtime + "}", 8, false},
		{"PROXY_CONFIG={" + runtime + "}", 9, false},
		{"ISTIO_META_GLOBAL_DOWNSTREAM_MAX_CONNECTIONS=10", 10, false},
		{"ISTIO_META_GLOBAL_DOWNSTREAM_MAX_CONNECTIONS=many", 0, true},
		{`PROXY_CONFIG={"runtimeValues":{"overload.global_downstream_max_connections":"9","other":"x"}}`, 9, true},
	} {
		b := loadWithEnv(t, c.env)
		reported := slices.ContainsFunc(b.UnsupportedSettings, func(r SettingReport) bool {
			return strings.Contains(r.Setting, "MAX_CONNECTIONS") || strings.Contains(r.Setting, "runtimeValues")
		})
		if b.MaxConnections != c.want || reported != c.reported {
			t.Errorf("with %s: MaxConnections = %d with reports %v, want %v and reported = %v",
				c.env, b.MaxConnections, b.UnsupportedSettings, c.want, c.reported)
		}
	}
}

// loadWithEnv loads the settings of a minimal waypoint with one additional
// environment variable.
func loadWithEnv(t *testing.T, env ...string) *Bootstrap {
	t.Helper()
	b, err := Load(Options{
		RootDir: t.TempDir(),
		Args:    []string{"proxy", "waypoint", "--domain", "shop.svc.cluster.local"},
		Version: "1.0.0",
		InterfaceAddrs: func() ([]net.Addr, error) {
			return []net.Addr{&net.IPNet{IP: net.IPv4(10, 0, 0, 1), Mask: net.CIDRMask(8, 32)}}, nil
		},
		Env: slices.Concat(env, []string{
			"POD_NAME=w-1", "POD_NAMESPACE=shop", "SERVICE_ACCOUNT=w", "INSTANCE_IP=10.0.0.1",
			"WAYPOINT_ALLOW_NO_GATEWAY_NAME=true",
		}),
	})
	testutil.NoError(t, err)
	return b
}

func TestLoadReportsInvalidListEntries(t *testing.T) {
	b := loadWithEnv(t, `PROXY_CONFIG={"proxyMetadata": {
		"GOWAYPOINT_KEEP_ESCAPED_SLASHES": "shop/cart,\n cart.shop,", "GOWAYPOINT_TRUSTED_GATEWAYS": "ingress/nginx"}}`)
	if got := fmt.Sprint(b.KeepEscapedSlashes); got != "[shop/cart]" || b.TrustedGateways == nil {
		t.Errorf("the Services are %s and the gateways %q, want shop/cart and a list", got, b.TrustedGateways)
	}
	for _, entry := range []string{`"cart.shop"`, `"ingress/nginx"`} {
		isWarning := func(r SettingReport) bool { return r.ShouldLogAsWarning && strings.Contains(r.Reason, entry) }
		if !slices.ContainsFunc(b.UnsupportedSettings, isWarning) {
			t.Errorf("the reports are %+v, want a warning about %s", b.UnsupportedSettings, entry)
		}
	}
}

func TestLoadParsesTrustedGateways(t *testing.T) {
	for env, want := range map[string][]string{
		"A=b":                              nil,
		"GOWAYPOINT_TRUSTED_GATEWAYS=":     nil,
		"GOWAYPOINT_TRUSTED_GATEWAYS=none": {"none"},
		`PROXY_CONFIG={"proxyMetadata":{"GOWAYPOINT_TRUSTED_GATEWAYS":"spiffe://a/ns/b/sa/c, a/ns/d/*"}}`: {
			"spiffe://a/ns/b/sa/c", "a/ns/d/*",
		},
	} {
		if b := loadWithEnv(t, env); !slices.Equal(b.TrustedGateways, want) {
			t.Errorf("with %s: TrustedGateways = %q, want %q", env, b.TrustedGateways, want)
		}
	}
}

// "waypoint authz explain" predicts the proxy from the node in its config dump.
func TestNodeHasPolicySettingsOfEnvironment(t *testing.T) {
	const name = "GOWAYPOINT_KEEP_ESCAPED_SLASHES"
	config := loadWithEnv(t, name+"=shop/cart").Node.GetMetadata().GetFields()["PROXY_CONFIG"].GetStructValue()
	if got := config.GetFields()["proxyMetadata"].GetStructValue().AsMap()[name]; got != "shop/cart" {
		t.Errorf("the node's %s is %v, want shop/cart", name, got)
	}
}

// TestWasmFetchSettings verifies how the environment variables for downloading
// Wasm modules are parsed. An invalid entry in BLOCKED_CIDRS_IN_WASM_FETCH must
// be reported, and the valid entries must still apply.
func TestWasmFetchSettings(t *testing.T) {
	b := loadWithEnv(t, "BLOCKED_CIDRS_IN_WASM_FETCH=10.0.0.0/8, typo,fd00::/8")
	reported := slices.ContainsFunc(b.UnsupportedSettings, func(r SettingReport) bool {
		return strings.Contains(r.Setting, "BLOCKED_CIDRS")
	})
	if got := fmt.Sprint(b.WasmBlockedRanges); got != "[10.0.0.0/8 fd00::/8]" || !reported {
		t.Errorf("got ranges %s and reports %v, want the two valid ranges and a report", got, b.UnsupportedSettings)
	}
	if got := loadWithEnv(t, "ISTIO_WASM_MAX_BINARY_SIZE_BYTES=1000").WasmMaxBytes; got != 1000 {
		t.Errorf("got size limit %d, want 1000", got)
	}
}

// TestRenamedWasmVariables verifies that the names of Istio 1.33 take precedence, as in its
// agent.
func TestRenamedWasmVariables(t *testing.T) {
	const (
		oldNames = "BLOCKED_CIDRS_IN_WASM_FETCH=10.0.0.0/8 WASM_INSECURE_REGISTRIES=old.example "
		newNames = "BLOCKED_CIDRS_IN_TRAFFIC_EXTENSION_FETCH=fd00::/8 TRAFFIC_EXTENSION_INSECURE_REGISTRIES=new.example"
	)
	for variables, want := range map[string]string{
		oldNames:            "[10.0.0.0/8] [old.example]",
		newNames:            "[fd00::/8] [new.example]",
		oldNames + newNames: "[fd00::/8] [new.example]",
		oldNames + "TRAFFIC_EXTENSION_INSECURE_REGISTRIES=": "[10.0.0.0/8] []",
	} {
		b := loadWithEnv(t, strings.Fields(variables)...)
		if got := fmt.Sprint(b.WasmBlockedRanges, b.InsecureRegistries); got != want {
			t.Errorf("%s: the blocked ranges and insecure registries are %s, want %s", variables, got, want)
		}
	}
}
