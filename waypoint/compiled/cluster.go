package compiled

import (
	"net"
	"net/netip"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"

	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
)

// A Cluster is a compiled xDS cluster. Package cluster keeps its load balancer
// state and its connections under Name.
type Cluster struct {
	Name string
	// InternalListener is non-nil if the cluster's only endpoint is an internal
	// listener that selects filter chains (main_internal). A tunnel routed to
	// such a cluster continues inside the process.
	InternalListener *InternalListener
	// Endpoints is sorted by priority, and then in configuration order. It is
	// nil until the cluster's first assignment arrives; Warm is false until
	// then.
	Endpoints []*Endpoint
	// Warm is true if the cluster's EDS assignment has arrived or the cluster
	// needs none.
	Warm bool
	// DropFraction is the fraction of requests, from 0 to 1, that are dropped
	// on purpose (policy.drop_overloads of the assignment).
	DropFraction float64
	// OriginalDst is non-nil if the cluster's endpoint is the tunnel's own
	// destination.
	OriginalDst *OriginalDst
	// DNS holds the names to resolve for a STRICT_DNS or LOGICAL_DNS cluster.
	DNS *DNS
	// DynamicDNS is non-nil if the cluster's endpoints are the host names that
	// clients request.
	DynamicDNS *DynamicDNS

	ConnectTimeout time.Duration // Envoy's default is 5 s
	// TCPKeepalive applies to the TCP connections that the cluster opens itself,
	// and not to the shared connections that carry its tunnels. If it is nil,
	// the proxy's default applies.
	TCPKeepalive    *net.KeepAliveConfig
	LB              LBConfig
	CircuitBreakers CircuitBreakers
	Outlier         *OutlierDetection

	// Protocol is the HTTP version used for requests to the endpoints.
	Protocol Protocol
	// IdleTimeout is how long a pooled connection may be idle. Envoy's default
	// is 1 h.
	IdleTimeout time.Duration
	// MaxRequests limits the requests per upstream connection. Zero means no
	// limit.
	MaxRequests           uint32
	MaxConnectionDuration time.Duration
	// MaxStreamDuration limits one attempt, from its connection to its last
	// byte. Zero means no limit.
	MaxStreamDuration time.Duration
	// HTTP2 holds the http2_protocol_options for connections to the endpoints.
	HTTP2 HTTP2Settings
	// Headers holds the limits on response headers and the casing of header
	// names.
	Headers UpstreamHeaderOptions
	// If AutoSNI is true, the SNI is the host of the request's authority. If
	// AutoSANValidation is true, the endpoint's certificate must contain that
	// name.
	AutoSNI, AutoSANValidation bool
	// SNIHeader is the lower-case name of a header whose value replaces the
	// authority for AutoSNI and AutoSANValidation. It may be empty.
	SNIHeader string
	// SendsProxyHeader is true if connections start with a PROXY protocol
	// header. The header identifies the client, so each connection belongs to
	// one client.
	SendsProxyHeader bool

	// AltStatName, if not empty, is the cluster's name in logs and spans.
	AltStatName string
	// Service is the first entry of the cluster's istio.services metadata.
	// Telemetry uses it.
	Service  telemetry.Service
	Metadata *corev3.Metadata

	ConfigErr error
}

// NeedsDedicatedConns reports whether each upstream connection of the cluster
// is specific to one TLS server name or one client address. Such a connection
// cannot be shared by all requests.
func (c *Cluster) NeedsDedicatedConns() bool {
	return c.AutoSNI || c.AutoSANValidation || c.SendsProxyHeader
}

// UpstreamHeaderOptions limits the response headers that endpoints may send,
// and specifies the casing of header names sent to them in HTTP/1.1.
type UpstreamHeaderOptions struct {
	// MaxBytes (max_response_headers_kb) and MaxCount (max_headers_count) limit
	// the headers of a response. Zero selects Envoy's defaults: 80 KiB in
	// HTTP/1.1, 60 KiB in HTTP/2, and 100 headers.
	MaxBytes, MaxCount int
	Case               header.CaseFormat // header_key_format
}

// Protocol selects the HTTP version of upstream requests (HttpProtocolOptions).
type Protocol uint8

// The upstream protocols. UseDownstream selects the version that the client
// used.
const (
	UpstreamHTTP1 Protocol = iota
	UpstreamHTTP2
	UseDownstream
)

// An Endpoint is one upstream destination of a cluster.
type Endpoint struct {
	// Key identifies the endpoint within its cluster across pushes. Load
	// balancer and health state are stored under it.
	Key string
	// DisplayName is the endpoint as access logs and /clusters print it, such
	// as "10.0.0.1:80" or "envoy://connect_originate/10.0.0.1:80".
	DisplayName string
	// Address is the application pod's address, which is used to look up peer
	// metadata. It is invalid if the endpoint is a host name.
	Address  netip.AddrPort
	Health   Health
	Weight   uint32 // at least 1
	Priority uint32
	Locality Locality
	// LocalityWeight is the weight of the endpoint's locality when
	// [LBConfig.LocalityWeighted] is set. A locality of weight 0 receives no
	// traffic.
	LocalityWeight uint32
	// Hostname is the xDS Endpoint.hostname, or the name that a DNS cluster
	// resolves.
	Hostname string
	// Hops lists the connection layers needed to reach the endpoint, outermost
	// first. It is empty if ConfigErr is set.
	Hops []Hop
	// Workload is the endpoint's istio.workload metadata, in the form
	// "name;namespace;canonical name;revision;cluster".
	Workload string
	// ViaNetworkGateway is true if Address belongs to a gateway into another
	// network rather than to the application.
	ViaNetworkGateway bool
	Metadata          *corev3.Metadata
	ConfigErr         error
}

// Locality is config.core.v3.Locality.
type Locality struct{ Region, Zone, SubZone string }

// Health is LbEndpoint.health_status, reduced to the states that load balancing
// distinguishes.
type Health uint8

// The health states. As in Envoy, UNKNOWN is treated as healthy and TIMEOUT as
// unhealthy.
const (
	Healthy Health = iota
	Unhealthy
	Draining
	Degraded
)

// A Hop is one layer of the connection to an endpoint: a TCP dial, a TLS
// handshake, a CONNECT tunnel or a PROXY protocol header. Exactly one of Dial,
// TLS, Connect and ProxyProtocol is set.
type Hop struct {
	Dial string // TCP address as "ip:port"
	// FallbackAddrs are further addresses of the same endpoint. They are tried
	// in order if connecting to Dial fails or is slow.
	FallbackAddrs []string
	// ClientChosen is true if a client selected the endpoint by host name.
	// Addresses that only this proxy can reach are not dialed for such an
	// endpoint.
	ClientChosen  bool
	TLS           *ClientTLS
	Connect       *ConnectRequest
	ProxyProtocol ProxyProtocol
	// The next four fields are the settings of the cluster that owns the hop's
	// connection. They apply only to a Connect hop.
	HTTP2          HTTP2Settings
	IdleTimeout    time.Duration
	ConnectTimeout time.Duration
	TCPKeepalive   *net.KeepAliveConfig
	// MaxRequests limits the tunnels per connection of a Connect hop. Zero
	// means no limit. Double HBONE uses 1, which gives each tunnel a dedicated
	// connection.
	MaxRequests uint32
}

// A ConnectRequest describes the HTTP/2 CONNECT request that opens an upstream
// tunnel. Any later layers of the connection run inside that tunnel.
type ConnectRequest struct {
	Authority string
	Headers   []header.Field
	UsePost   bool
	// WantsPeerInfo is true if the proxy should read the metadata of the remote
	// workload from the CONNECT response.
	WantsPeerInfo bool
	// Cluster is the name of the cluster that owns the tunnel's connection, for
	// logs and stats.
	Cluster string
}

// ProxyProtocol is the version of the PROXY protocol header to send at the
// start of a connection.
type ProxyProtocol uint8

// The PROXY protocol versions.
const (
	NoProxyProtocol ProxyProtocol = iota
	ProxyV1
	ProxyV2
)

// OriginalDst holds the functions with which an ORIGINAL_DST cluster builds an
// upstream endpoint from the destination address of the client's tunnel.
type OriginalDst struct {
	// Hops returns the hops that reach dst.
	Hops func(dst netip.AddrPort) []Hop
	// DisplayName returns dst as access logs print it.
	DisplayName func(dst netip.AddrPort) string
}

// DNS holds the names that a DNS cluster resolves, and its resolver settings.
type DNS struct {
	Names       []DNSName
	RefreshRate time.Duration // Envoy's default is 5 s; istiod sends 60 s
	// Jitter is the maximum random time added to each refresh interval.
	Jitter time.Duration
	Family clusterv3.Cluster_DnsLookupFamily
	// RespectTTL makes a DNS result valid for its TTL, if it has one, instead
	// of RefreshRate.
	RespectTTL bool
	// Logical is true for LOGICAL_DNS. A name is then one endpoint with several
	// addresses, and it keeps them when it no longer resolves. Otherwise, each
	// address is an endpoint.
	Logical bool
}

// DynamicDNS specifies how a host name that a client requests becomes an
// endpoint (Envoy's DnsCacheConfig).
type DynamicDNS struct {
	// HostWildcard is a wildcard such as "*.example.com". Only names that match
	// it are resolved. If it is empty, any name is resolved.
	HostWildcard string
	// DefaultPort is used for names that have no port.
	DefaultPort uint16
	// Hops lists the connection layers that follow the dial.
	Hops   []Hop
	Family clusterv3.Cluster_DnsLookupFamily
	// A DNS result is valid for its TTL, but at least for MinRefresh (Envoy's
	// default is 5 s). Refresh (60 s by default) applies to results without a
	// TTL and to failures.
	Refresh, MinRefresh time.Duration
	// Timeout limits one DNS lookup. Envoy's default is 5 s.
	Timeout time.Duration
	// HostTTL is how long an unused name stays in the cache. Envoy's default is
	// 5 min.
	HostTTL time.Duration
	// MaxNames limits the number of cached names. Envoy's default is 1024.
	MaxNames int
	// MaxPendingRequests limits the requests that wait for a lookup. Envoy's
	// default is 1024.
	MaxPendingRequests int
}

// A DNSName is an endpoint whose address is a host name.
type DNSName struct {
	Host     string
	Port     uint16
	Template Endpoint // its Hops exclude the dial
}

// LBConfig holds a cluster's load balancing policy and its parameters.
type LBConfig struct {
	Policy          LBPolicy
	ChoiceCount     uint32  // LEAST_REQUEST; default 2
	PanicThreshold  float64 // percent; Envoy's default is 50, istiod sends 0
	MinRingSize     uint64
	MaglevTableSize uint64
	// LocalityWeighted makes the load balancer first pick a locality by weight.
	LocalityWeighted bool
	// SlowStart applies to LeastRequest, RoundRobin and ClientSideWRR. If it is
	// nil, a new endpoint receives its full weight immediately.
	SlowStart *SlowStart
	// LoadReports is non-nil if Policy is ClientSideWRR.
	LoadReports *LoadReportConfig
}

// LoadReportConfig specifies how an endpoint's load reports determine its
// weight, which is
//
//	requests per second / (utilization + ErrorPenalty × errors per request)
//
// An endpoint without a weight is given the median of the other endpoints'
// weights.
type LoadReportConfig struct {
	// Blackout is how long an endpoint must have sent reports before its weight
	// is used. Envoy's default is 10 s.
	Blackout time.Duration
	// Expiration is how long a weight stays valid without a new report. Envoy's
	// default is 3 min.
	Expiration time.Duration
	// Update is the interval between weight updates, at least 100 ms. Envoy's
	// default is 1 s.
	Update time.Duration
	// ErrorPenalty is the factor applied to the error rate. Envoy's default is
	// 1; istiod sends 0 unless a DestinationRule sets it.
	ErrorPenalty float64
	// Metrics names the fields of a load report, such as "named_metrics.queue",
	// whose highest value is the endpoint's utilization. If none of them is
	// above 0, the report's application utilization is used, or else its CPU
	// utilization.
	Metrics []string
}

// SlowStart gradually increases the traffic to a new endpoint. Until the
// endpoint is as old as Window, its weight is multiplied by max(MinWeight,
// (age/Window)^(1/Aggression)).
type SlowStart struct {
	Window     time.Duration
	Aggression float64 // positive; Envoy's default is 1 (linear)
	MinWeight  float64 // from 0 to 1; Envoy's default is 0.1
}

// LBPolicy is the load balancing algorithm, from Cluster.lb_policy or from the
// extension in load_balancing_policy.
type LBPolicy uint8

// The load balancing policies.
const (
	LeastRequest LBPolicy = iota
	RoundRobin
	Random
	RingHash
	Maglev
	ClusterProvided
	// ClientSideWRR is client_side_weighted_round_robin: round robin with
	// weights derived from the endpoints' load reports.
	ClientSideWRR
)

// CircuitBreakers holds a cluster's thresholds for the default priority. The
// value 4294967295 means no limit. Envoy's defaults are 3 for MaxRetries and
// 1024 for the other limits.
type CircuitBreakers struct {
	MaxConnections, MaxPending, MaxRequests, MaxRetries uint32
	// RetryBudget, if non-nil, replaces MaxRetries.
	RetryBudget *RetryBudget
}

// A RetryBudget limits concurrent retries to a percentage of the concurrent
// requests (CircuitBreakers.Thresholds.retry_budget).
type RetryBudget struct {
	Percent        float64 // Envoy's default is 20
	MinConcurrency uint32  // Envoy's default is 3
}

// OutlierDetection is Cluster.outlier_detection with Envoy's defaults filled
// in.
type OutlierDetection struct {
	Consecutive5xx                uint32
	EnforceConsecutive5xx         uint32 // percent
	ConsecutiveGatewayFailure     uint32
	EnforceGatewayFailure         uint32
	SplitLocalOrigin              bool
	ConsecutiveLocalOriginFailure uint32
	EnforceLocalOrigin            uint32
	Interval                      time.Duration
	BaseEjectionTime              time.Duration
	MaxEjectionTime               time.Duration
	MaxEjectionPercent            uint32
	// LimitsUnresponsive is true if max_ejection_percent is set explicitly. It
	// then also limits how many endpoints are avoided for being unresponsive.
	LimitsUnresponsive bool
	// ErrorStatuses lists the response statuses that count as errors. If it is
	// nil, all 5xx statuses count.
	ErrorStatuses []int
	// FailurePercentage is nil unless ejection by failure percentage is
	// enabled.
	FailurePercentage *FailurePercentage
}

// FailurePercentage configures the ejection of endpoints whose error percentage
// in an interval is too high.
type FailurePercentage struct {
	// Threshold is a percentage of an endpoint's requests. Envoy's default is 85.
	Threshold uint32
	// MinRequests is the number of requests that an endpoint needs in the
	// interval to be evaluated. Envoy's default is 50.
	MinRequests uint32
	// MinHosts is the number of endpoints that must reach MinRequests. Envoy's
	// default is 5.
	MinHosts uint32
	Enforce  uint32 // percent
	// EnforceLocal is the enforcement percentage for connection failures, used
	// with SplitLocalOrigin.
	EnforceLocal uint32
}
