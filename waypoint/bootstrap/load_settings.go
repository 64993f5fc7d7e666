package bootstrap

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	"github.com/gowaypoint/gowaypoint/internal/shared/proxysetting"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/identity"
	"google.golang.org/protobuf/types/known/wrapperspb"
	meshv1 "istio.io/api/mesh/v1alpha1"
)

// Options holds the inputs of [Load].
type Options struct {
	Args    []string // command line without the program name
	Env     []string // in the format of os.Environ
	RootDir string   // used in place of "/"; default "."
	// Version is the gowaypoint version as major.minor.patch. It is reported as
	// the xDS node's build version.
	Version string
	// InterfaceAddrs returns the addresses of the network interfaces. If it is
	// nil, net.InterfaceAddrs is used.
	InterfaceAddrs func() ([]net.Addr, error)
}

// Bootstrap holds all settings that are known at startup. It is not modified
// after [Load] returns.
type Bootstrap struct {
	Flags       Flags
	RootDir     string
	Node        *corev3.Node
	Labels      map[string]string // pod labels, without pod-template-hash
	Annotations map[string]string
	PodIPs      []netip.Addr // never empty; the node ID uses the first
	ProxyConfig *meshv1.ProxyConfig

	Discovery DiscoveryConfig
	Identity  identity.SourceConfig
	// ExtraTrustAnchors holds the PEM root certificates from
	// ProxyConfig.caCertificatesPem, for
	// identity.SecretStore.SetExtraTrustAnchors.
	ExtraTrustAnchors []string
	// CertFileDebounce is the value for
	// identity.StoreOptions.FileReloadDebounce (FILE_DEBOUNCE_DURATION, default
	// 100 ms).
	CertFileDebounce time.Duration
	// CompliancePolicy is "", "fips-140-2", "fips-140-3" or "pqc"
	// (COMPLIANCE_POLICY). It applies to the proxy's own connections; for other
	// traffic, istiod puts the requirements into the TLS contexts.
	CompliancePolicy string

	Ports Ports
	Drain DrainConfig
	Stats StatsConfig
	// Collectors is the value for waypoint.Config.Collectors.
	Collectors Collectors
	// Concurrency is the value for GOMAXPROCS, or 0 to use all CPUs. It is
	// taken from --concurrency, ProxyConfig or ISTIO_CPU_LIMIT. The last keeps
	// a pod with two CPUs on a large machine from being throttled.
	Concurrency int
	// LogDenialReasons is the value for waypoint.Config.LogDenialReasons
	// (GOWAYPOINT_ACCESS_LOG_REASON). Like all GOWAYPOINT_ settings, it can be
	// set in the environment or in ProxyConfig.proxyMetadata.
	LogDenialReasons bool
	// InsecureRegistries is the value for waypoint.Config.InsecureRegistries
	// (WASM_INSECURE_REGISTRIES, comma-separated).
	InsecureRegistries []string
	// WasmBlockedRanges (BLOCKED_CIDRS_IN_WASM_FETCH) are never dialed to fetch
	// a module.
	WasmBlockedRanges []netip.Prefix
	// WasmMaxBytes (ISTIO_WASM_MAX_BINARY_SIZE_BYTES) limits the size of a
	// module. 0 selects the default.
	WasmMaxBytes int64
	// DisableFailureLog is true if GOWAYPOINT_LOG_FAILURES is false. See
	// waypoint.Config.DisableFailureLog.
	DisableFailureLog bool
	// ConnectionLifetime limits the lifetime of HBONE connections
	// (GOWAYPOINT_MAX_CONNECTION_AGE, GOWAYPOINT_MAX_CONNECTION_STREAMS and
	// GOWAYPOINT_CONNECTION_JITTER). See waypoint.Config.ConnectionLifetime.
	ConnectionLifetime compiled.ConnectionLifetime
	// MaxConnections limits the number of open downstream connections. Zero
	// means no limit. It is taken from ProxyConfig's
	// connectionSettings.globalDownstreamConnectionLimit, else from
	// ISTIO_META_GLOBAL_DOWNSTREAM_MAX_CONNECTIONS, else from the runtime value
	// overload.global_downstream_max_connections. See
	// waypoint.Config.MaxConnections.
	MaxConnections int
	// TrustedGateways holds the comma-separated identities in
	// GOWAYPOINT_TRUSTED_GATEWAYS. See waypoint.Config.TrustedGateways.
	TrustedGateways compiled.IdentityPatterns
	// KeepEscapedSlashes holds the Services in GOWAYPOINT_KEEP_ESCAPED_SLASHES. See
	// waypoint.Config.KeepEscapedSlashes.
	KeepEscapedSlashes []proxysetting.Service
	// DynamicDNSAllowedRanges (GOWAYPOINT_DYNAMIC_DNS_ALLOW) and NodeIP
	// (HOST_IP) determine which addresses a client-chosen host name may resolve
	// to. NodeIP is invalid if HOST_IP is not set. See
	// waypoint.Config.DialPolicy.
	DynamicDNSAllowedRanges []netip.Prefix
	NodeIP                  netip.Addr

	// UnsupportedSettings lists the settings that are set but not supported,
	// sorted by name.
	UnsupportedSettings []SettingReport
}

// DiscoveryConfig specifies how to connect to istiod's xDS server.
type DiscoveryConfig struct {
	Address string // host:port from ProxyConfig.discoveryAddress
	// ServerName is the name expected in istiod's certificate. It is ISTIOD_SAN
	// or else the host of Address, with localhost replaced by
	// istiod.istio-system.svc.
	ServerName string
	Plaintext  bool // controlPlaneAuthPolicy is NONE
	// SendTokenInPlaintext sends the bearer token even without TLS
	// (XDS_AUTH_PLAINTEXT).
	SendTokenInPlaintext bool
	// RootCA is a file path or "SYSTEM" (XDS_ROOT_CA). If it is empty,
	// ./etc/certs/root-cert.pem is used if it is mounted, and
	// ./var/run/secrets/istio/root-cert.pem otherwise.
	RootCA string
	// TokenFile contains the bearer token, and is read for each call. If
	// TokenOptional is true (for example with JWT_POLICY=none), calls are made
	// without a token when the file is missing.
	TokenFile         string
	TokenOptional     bool
	ClusterID         string            // sent as the gRPC metadata "clusterid"
	Headers           map[string]string // extra gRPC metadata, from XDS_HEADER_*
	KeepaliveInterval time.Duration     // GRPC_KEEPALIVE_INTERVAL; default 30 s
	KeepaliveTimeout  time.Duration     // GRPC_KEEPALIVE_TIMEOUT; default 10 s
}

// Ports holds the ports on which the waypoint listens in addition to its xDS
// listeners.
type Ports struct {
	Admin      int // 15000; loopback only, used by istioctl
	Status     int // 15020; merged metrics and agent readiness
	Health     int // 15021; kubelet probe (ENVOY_STATUS_PORT)
	Prometheus int // 15090; proxy metrics (ENVOY_PROMETHEUS_PORT)
}

// DrainConfig specifies how the proxy shuts down after SIGTERM.
type DrainConfig struct {
	// Termination is how long the proxy keeps serving, unless ExitOnZero is set
	// (ProxyConfig.terminationDrainDuration, default 5 s).
	Termination time.Duration
	// ExitOnZero makes the proxy wait until no connections remain, instead of
	// for Termination (EXIT_ON_ZERO_ACTIVE_CONNECTIONS).
	ExitOnZero bool
	// Minimum is how long to wait before counting connections
	// (MINIMUM_DRAIN_DURATION, default 5 s). Clients that have not yet seen the
	// endpoint's removal still connect during this time.
	Minimum time.Duration
}

// defaultIstiodHost is the server name to expect when istiod is reached through
// localhost, such as by a port-forward during development.
const defaultIstiodHost = "istiod.istio-system.svc"

// Load reads the bootstrap settings from the inputs in o. It returns an error
// only for settings that must prevent the waypoint from starting.
func Load(o Options) (*Bootstrap, error) {
	flags, flagReports, err := ParseFlags(o.Args)
	if err != nil {
		return nil, err
	}
	rep := new(settingReportList(flagReports))
	env := newEnvReader(o.Env, rep)
	b := &Bootstrap{Flags: flags, RootDir: cmp.Or(o.RootDir, ".")}

	if err := b.readPodInfo(env); err != nil {
		return nil, err
	}
	if err := checkPodLabels(b.Labels, env); err != nil {
		return nil, err
	}
	if err := b.buildProxyConfig(env); err != nil {
		return nil, err
	}
	if b.PodIPs, err = instanceIPs(env.vars["INSTANCE_IP"], o.InterfaceAddrs); err != nil {
		return nil, err
	}
	if err := b.readSettings(env); err != nil {
		return nil, err
	}
	var collectorReports []SettingReport
	b.Collectors, collectorReports = ReadCollectors(b.ProxyConfig, env.vars)
	*rep = append(*rep, collectorReports...)
	if b.Node, err = b.newNode(env, o.Version); err != nil {
		return nil, err
	}
	b.UnsupportedSettings = *rep
	slices.SortStableFunc(b.UnsupportedSettings, func(a, b SettingReport) int {
		return strings.Compare(a.Setting, b.Setting)
	})
	return b, nil
}

// readSettings reads and checks what b.ProxyConfig and env determine without any
// access to the pod.
func (b *Bootstrap) readSettings(env envReader) error {
	rep := env.settingReports
	env.reportUnsupportedEnvVars()
	reportUnsupportedProxyConfig(b.ProxyConfig, rep)
	b.Ports = Ports{
		Admin:      int(b.ProxyConfig.GetProxyAdminPort()),
		Status:     int(b.ProxyConfig.GetStatusPort()),
		Health:     env.getPort("ENVOY_STATUS_PORT", 15021),
		Prometheus: env.getPort("ENVOY_PROMETHEUS_PORT", 15090),
	}
	b.Drain = DrainConfig{
		Termination: b.ProxyConfig.GetTerminationDrainDuration().AsDuration(),
		ExitOnZero:  env.getBool("EXIT_ON_ZERO_ACTIVE_CONNECTIONS", false),
		Minimum:     env.getDuration("MINIMUM_DRAIN_DURATION", 5*time.Second),
	}
	b.Concurrency = int(b.ProxyConfig.GetConcurrency().GetValue())
	b.ExtraTrustAnchors = b.ProxyConfig.GetCaCertificatesPem()
	b.readGowaypointEnv(env)
	b.MaxConnections = readMaxConnections(b.ProxyConfig, env)
	b.CertFileDebounce = env.getDuration("FILE_DEBOUNCE_DURATION", 100*time.Millisecond)
	if !env.getBool("HTTP_STRIP_FRAGMENT_FROM_PATH_UNSAFE_IF_DISABLED", true) {
		rep.add(true, "env HTTP_STRIP_FRAGMENT_FROM_PATH_UNSAFE_IF_DISABLED", "false",
			"URL fragments are always stripped, so that policies and the backend see the same path")
	}
	b.Stats = b.readStatsConfig(rep)
	return b.buildCAAndXDSConfig(env)
}

func (b *Bootstrap) readPodInfo(env envReader) error {
	labels, err := readDownwardAPIFile(b.RootDir, "labels")
	if err != nil {
		return err
	}
	// ISTIO_METAJSON_LABELS has lower precedence than the pod's own labels.
	b.Labels = map[string]string{}
	var static map[string]any
	// newNode reports invalid JSON.
	_ = json.Unmarshal([]byte(env.vars["ISTIO_METAJSON_LABELS"]), &static)
	for k, v := range static {
		if text, ok := v.(string); ok {
			b.Labels[k] = text
		}
	}
	// It changes with each rollout, and istiod does not use it.
	delete(labels, "pod-template-hash")
	maps.Copy(b.Labels, labels)
	if b.Annotations, err = readDownwardAPIFile(b.RootDir, "annotations"); err != nil {
		return err
	}
	if _, ok := b.Annotations["sidecar.istio.io/bootstrapOverride"]; ok {
		env.settingReports.add(true, "annotation sidecar.istio.io/bootstrapOverride",
			b.Annotations["sidecar.istio.io/bootstrapOverride"],
			"gowaypoint does not use an Envoy bootstrap configuration")
	}
	return nil
}

// buildProxyConfig sets b.ProxyConfig by merging all sources of Istio's
// ProxyConfig. The package comment lists these sources from lowest to highest
// precedence.
func (b *Bootstrap) buildProxyConfig(env envReader) error {
	pc := defaultProxyConfig()
	b.ProxyConfig = pc
	path := b.Flags.MeshConfigFile
	if !filepath.IsAbs(path) {
		path = filepath.Join(b.RootDir, path)
	}
	mesh, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("--meshConfig: %w", err)
	}
	if mesh, err = meshDefaultConfig(mesh); err != nil {
		return fmt.Errorf("--meshConfig %s: %w", path, err)
	}
	for _, src := range []struct{ name, text string }{
		{"defaultConfig of " + b.Flags.MeshConfigFile, string(mesh)},
		{"env PROXY_CONFIG", env.vars["PROXY_CONFIG"]},
		{"annotation proxy.istio.io/config", b.Annotations["proxy.istio.io/config"]},
	} {
		if strings.TrimSpace(src.text) == "" {
			continue
		}
		if err := mergeProxyConfig(pc, src.name, []byte(src.text), env.settingReports); err != nil {
			return err
		}
	}
	if v, ok := b.Annotations["sidecar.istio.io/discoveryAddress"]; ok {
		pc.DiscoveryAddress = v
	}
	if v, ok := b.Annotations["status.sidecar.istio.io/port"]; ok {
		port, err := strconv.ParseUint(v, 10, 16)
		if err != nil {
			return fmt.Errorf("invalid annotation status.sidecar.istio.io/port %q: must be a port number", v)
		}
		pc.StatusPort = int32(port) // parsed as 16 bits
	}
	c, ok := pc.GetClusterName().(*meshv1.ProxyConfig_ServiceCluster)
	if ok && (c.ServiceCluster == "" || c.ServiceCluster == defaultServiceCluster) {
		pc.ClusterName = &meshv1.ProxyConfig_ServiceCluster{ServiceCluster: b.Flags.ServiceCluster}
	}
	limit := env.getInt("ISTIO_CPU_LIMIT", 0)
	switch {
	case b.Flags.Concurrency > 0:
		// Fits in an int32.
		pc.Concurrency = wrapperspb.Int32(int32(min(b.Flags.Concurrency, 1<<16)))
	case pc.GetConcurrency().GetValue() == 0 && limit > 0:
		pc.Concurrency = wrapperspb.Int32(int32(min(limit, 1<<16))) // fits in an int32
	}
	return validateProxyConfig(pc)
}

func validateProxyConfig(pc *meshv1.ProxyConfig) error {
	if _, _, err := net.SplitHostPort(pc.GetDiscoveryAddress()); err != nil {
		return fmt.Errorf("invalid discoveryAddress %q: must be istiod's host:port: %w", pc.GetDiscoveryAddress(), err)
	}
	for name, port := range map[string]int32{
		"proxyAdminPort": pc.GetProxyAdminPort(), "statusPort": pc.GetStatusPort(),
	} {
		if port < 1 || port > 65535 {
			return fmt.Errorf("invalid ProxyConfig.%s %d: must be a port number", name, port)
		}
	}
	if pc.GetConcurrency().GetValue() < 0 {
		return fmt.Errorf("invalid ProxyConfig.concurrency %d: must not be negative", pc.GetConcurrency().GetValue())
	}
	if pc.GetTerminationDrainDuration().AsDuration() < 0 || pc.GetDrainDuration().AsDuration() < 0 {
		return errors.New("ProxyConfig.drainDuration and terminationDrainDuration must not be negative")
	}
	return nil
}

// instanceIPs returns the pod's IP addresses without duplicates. The list
// starts with first, which is the value of INSTANCE_IP. It continues with the
// interface addresses that are neither loopback nor link-local.
func instanceIPs(first string, interfaces func() ([]net.Addr, error)) ([]netip.Addr, error) {
	var out []netip.Addr
	if first != "" {
		ip, err := netip.ParseAddr(first)
		if err != nil {
			return nil, fmt.Errorf("INSTANCE_IP: %w", err)
		}
		out = append(out, ip.Unmap())
	}
	if interfaces == nil {
		interfaces = net.InterfaceAddrs
	}
	addrs, err := interfaces()
	if err != nil && len(out) == 0 {
		return nil, fmt.Errorf("INSTANCE_IP is not set and the network interfaces cannot be listed: %w", err)
	}
	for _, a := range addrs {
		n, ok := a.(*net.IPNet)
		if !ok {
			continue
		}
		ip, ok := netip.AddrFromSlice(n.IP)
		if ip = ip.Unmap(); ok && ip.IsGlobalUnicast() && !slices.Contains(out, ip) {
			out = append(out, ip)
		}
	}
	if len(out) == 0 {
		return nil, errors.New(
			"INSTANCE_IP is not set and no network interface has an address; istiod needs the IP to identify this pod")
	}
	return out, nil
}
