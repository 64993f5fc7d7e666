package compiled

import (
	"net/netip"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/waypoint/header"

	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
)

// Cluster is a compiled cluster. Its load-balancer state and its connections live in package cluster, under Name.
type Cluster struct {
	Name string
	// Internal is set when the cluster's only endpoint is an internal listener that dispatches (main_internal): a tunnel that
	// is routed here goes on inside the process.
	InternalListener *InternalListener
	// Endpoints by priority, then in the order of the config. nil until the cluster's first assignment came (Warm is false).
	Endpoints []*Endpoint
	// Warm: the assignment has arrived (EDS), or none is needed.
	Warm bool
	// Drop is the part of the requests that are refused on purpose, of 1 (policy.drop_overloads of the assignment).
	DropFraction float64
	// OriginalDst is set for clusters whose endpoint is the tunnel's own destination.
	OriginalDst *OriginalDst
	// DNS names to resolve, for clusters of type STRICT_DNS and LOGICAL_DNS.
	DNS *DNS
	// Dynamic is set for clusters whose endpoints are the names that clients ask for.
	DynamicDNS *DynamicDNS

	ConnectTimeout  time.Duration // Envoy's default is 5 s
	LB              LBConfig
	CircuitBreakers CircuitBreakers
	Outlier         *OutlierDetection

	// Protocol of HTTP requests to the endpoints.
	Protocol    Protocol
	IdleTimeout time.Duration // of a pooled connection; Envoy's default is 1 h
	// MaxRequests per connection; 0: no limit.
	MaxRequests           uint32
	MaxConnectionDuration time.Duration
	// MaxStreamDuration bounds an attempt, from its connection to its last byte; 0: nothing does.
	MaxStreamDuration time.Duration
	// HTTP2 is what http2_protocol_options says of connections to the endpoints.
	HTTP2 HTTP2Settings
	// Heads is what holds for the heads of answers.
	Headers UpstreamHeaderOptions
	// AutoSNI: the SNI is the host of the request's authority; AutoSANValidation: the certificate must have that name.
	AutoSNI, AutoSANValidation bool
	// SNIHeader is a header, in lower case, whose value takes the authority's place for these two; "": none.
	SNIHeader string
	// TellsClient: a PROXY header says who the client is, so that a connection belongs to one client.
	SendsProxyHeader bool

	// AltStatName is how logs and spans call the cluster, if it is not empty.
	AltStatName string
	// Service is metadata istio.services[0], for telemetry.
	Service  telemetry.Service
	Metadata *corev3.Metadata

	ConfigErr error
}

// Binds tells whether a connection to the cluster is made for one name or one client, rather than for all requests.
func (c *Cluster) NeedsDedicatedConns() bool {
	return c.AutoSNI || c.AutoSANValidation || c.SendsProxyHeader
}

// AnswerHeads says what heads endpoints may answer with, and how names are written to them in HTTP/1.1.
type UpstreamHeaderOptions struct {
	// MaxBytes (max_response_headers_kb) and MaxFields (max_headers_count) bound a head. 0: Envoy's defaults, which are 80 KiB in HTTP/1.1,
	// 60 KiB in HTTP/2, and 100 fields.
	MaxBytes, MaxCount int
	Case               header.CaseFormat // header_key_format
}

// Protocol says how HTTP requests are sent upstream (HttpProtocolOptions).
type Protocol uint8

// The upstream protocols. UseDownstream: as the request came.
const (
	UpstreamHTTP1 Protocol = iota
	UpstreamHTTP2
	UseDownstream
)

// Endpoint is one place that a request can go to.
type Endpoint struct {
	// Key identifies the endpoint within its cluster across pushes; load-balancer and health state hang on it.
	Key string
	// Display is the endpoint as access logs and /clusters print it: "10.0.0.1:80" or "envoy://connect_originate/10.0.0.1:80".
	DisplayName string
	// Address is the application's address (the pod's), for peer metadata; not valid if it is a name.
	Address  netip.AddrPort
	Health   Health
	Weight   uint32 // at least 1
	Priority uint32
	Locality Locality
	// LocalityWeight is the weight of the endpoint's locality, for LB.LocalityWeighted; 0: the locality gets nothing.
	LocalityWeight uint32
	// Hostname is Endpoint.hostname, or the name that a DNS cluster resolves.
	Hostname string
	// Hops lead to the endpoint, outermost first. Empty with Refused set.
	Hops []Hop
	// Workload is metadata istio.workload: "name;namespace;canonical name;revision;cluster".
	Workload string
	// Remote tells that the address is that of a gateway into another network, and not the application's.
	ViaNetworkGateway bool
	Metadata          *corev3.Metadata
	ConfigErr         error
}

// Locality is config.core.v3.Locality.
type Locality struct{ Region, Zone, SubZone string }

// Health is LbEndpoint.health_status, reduced to what load balancing does with it.
type Health uint8

// The health states: Unknown counts as healthy, Timeout as unhealthy, as in Envoy.
const (
	Healthy Health = iota
	Unhealthy
	Draining
	Degraded
)

// Hop is one layer on the way to an endpoint. One of Dial, TLS, Connect, Proxy is set.
type Hop struct {
	Dial string // "ip:port", TCP
	// Also are further addresses of the same endpoint, which are tried in turn when Dial can't be reached.
	FallbackAddrs []string
	// Chosen: a client has chosen the endpoint, by its name. Addresses that only this proxy can reach are not dialled for it.
	ClientChosen  bool
	TLS           *ClientTLS
	Connect       *ConnectRequest
	ProxyProtocol ProxyProtocol
	// HTTP2 and IdleTimeout are those of the cluster that the hop's connection belongs to (Connect only).
	HTTP2       HTTP2Settings
	IdleTimeout time.Duration
	// MaxRequests per connection (Connect only); 0: no limit; 1: a connection per tunnel (double HBONE).
	MaxRequests uint32
}

// Connect is an HTTP/2 CONNECT; what comes after it runs inside the tunnel.
type ConnectRequest struct {
	Authority string
	Headers   []header.Field
	UsePost   bool
	// Told asks for what the answer says of the workload at the far end.
	WantsPeerInfo bool
	// Cluster is the name of the cluster that the tunnel's connection belongs to, for logs and stats.
	Cluster string
}

// ProxyProtocol is the PROXY header to send first.
type ProxyProtocol uint8

// The versions.
const (
	NoProxyProtocol ProxyProtocol = iota
	ProxyV1
	ProxyV2
)

// OriginalDst says how the tunnel's destination becomes an endpoint.
type OriginalDst struct {
	// Hops builds the hops for a destination.
	Hops func(dst netip.AddrPort) []Hop
	// Display renders it.
	DisplayName func(dst netip.AddrPort) string
}

// DNS is what a DNS cluster resolves.
type DNS struct {
	Names             []DNSName
	RefreshRate       time.Duration // Envoy's default is 5 s; istiod sends 60 s
	Jitter            time.Duration // a random time up to this one is added to each pause
	Family            clusterv3.Cluster_DnsLookupFamily
	RespectTTL        bool // an answer holds for its TTL, if it has one, rather than for RefreshRate
	KeepLastAddresses bool // a name that is gone keeps the addresses that it had, as in Envoy's LOGICAL_DNS
}

// Dynamic says how the name that a client asks for becomes an endpoint (DnsCacheConfig).
type DynamicDNS struct {
	// Under is a wildcard such as "*.example.com": no other names are looked up. "": any.
	HostWildcard string
	// Port is that of names which come without one.
	DefaultPort uint16
	// Hops follow the dial.
	Hops   []Hop
	Family clusterv3.Cluster_DnsLookupFamily
	// An answer holds for its TTL, and at least for MinRefresh, Envoy's default being 5 s. Refresh, 60 s, is for answers without a TTL
	// and for failures.
	Refresh, MinRefresh time.Duration
	Timeout             time.Duration // of a look-up; Envoy's default is 5 s
	HostTTL             time.Duration // a name that nobody has asked for in this time is forgotten; Envoy's default is 5 min
	MaxNames            int           // that are remembered; Envoy's default is 1024
	MaxPendingRequests  int           // requests that wait for a look-up; Envoy's default is 1024
}

// DNSName is an endpoint whose address is a name.
type DNSName struct {
	Host     string
	Port     uint16
	Template Endpoint // Hops holds what follows the dial
}

// LB is the load-balancing policy.
type LBConfig struct {
	Policy          LBPolicy
	ChoiceCount     uint32  // LEAST_REQUEST; default 2
	PanicThreshold  float64 // percent; Envoy's default is 50, istiod sends 0
	MinRingSize     uint64
	MaglevTableSize uint64
	// LocalityWeighted: pick a locality by weight first.
	LocalityWeighted bool
	// SlowStart is for LEAST_REQUEST, ROUND_ROBIN and ByLoad; nil: a new endpoint gets its full share at once.
	SlowStart *SlowStart
	// Loads is set for ByLoad.
	LoadReports *LoadReportConfig
}

// LoadReports says what weight an endpoint has by its load reports: requests per second / (how busy it is + ErrorPenalty × errors per
// request). An endpoint without a weight has the median of the others.
type LoadReportConfig struct {
	// Blackout is how long an endpoint has to have reported before its weight counts; Envoy's default is 10 s.
	Blackout time.Duration
	// Expiration is the time without a report after which a weight counts no more; Envoy's default is 3 min.
	Expiration time.Duration
	// Update is how often weights change, at least 100 ms; Envoy's default is 1 s.
	Update time.Duration
	// ErrorPenalty is 1 by Envoy's default; istiod sends 0 unless a DestinationRule says otherwise.
	ErrorPenalty float64
	// Metrics are the fields of a report of which the highest says how busy it is, such as "named_metrics.queue".
	// Without any, or when none of them is above 0, the application's own figure counts, else the processor's.
	Metrics []string
}

// SlowStart lets the share of a new endpoint grow: its weight counts by max(MinWeight, (age/Window)^(1/Aggression)) until it is as
// old as Window.
type SlowStart struct {
	Window     time.Duration
	Aggression float64 // more than 0; Envoy's default is 1, linear
	MinWeight  float64 // from 0 to 1; Envoy's default is 0.1
}

// LBPolicy is Cluster.lb_policy, or the extension in load_balancing_policy.
type LBPolicy uint8

// The policies.
const (
	LeastRequest LBPolicy = iota
	RoundRobin
	Random
	RingHash
	Maglev
	ClusterProvided
	// ByLoad is client_side_weighted_round_robin: endpoints in turn, by weights that their own load reports give them.
	ClientSideWRR
)

// CircuitBreakers is the default-priority threshold; 4294967295 means no limit, Envoy's default is 1024 (3 retries).
type CircuitBreakers struct {
	MaxConnections, MaxPending, MaxRequests, MaxRetries uint32
	// RetryBudget takes the place of MaxRetries when it is set.
	RetryBudget *RetryBudget
}

// RetryBudget bounds concurrent retries by the concurrent requests (CircuitBreakers.Thresholds.retry_budget).
type RetryBudget struct {
	Percent        float64 // Envoy's default is 20
	MinConcurrency uint32  // Envoy's default is 3
}

// OutlierDetection is Cluster.outlier_detection with Envoy's defaults filled in.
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
	LimitsUnresponsive            bool // max_ejection_percent is set: it bounds how many endpoints are avoided because they are silent, too
	// Errors are the statuses of answers that count as errors; nil: those from 500 on.
	ErrorStatuses []int
	// FailurePercentage is nil unless endpoints are ejected for it.
	FailurePercentage *FailurePercentage
}

// FailurePercentage ejects the endpoints of which too many answers in an interval were errors.
type FailurePercentage struct {
	Threshold    uint32 // percent of an endpoint's requests; Envoy's default is 85
	MinRequests  uint32 // that an endpoint must have had in the interval; Envoy's default is 50
	MinHosts     uint32 // that must have had so many; Envoy's default is 5
	Enforce      uint32 // percent
	EnforceLocal uint32 // percent; for failures to connect, with SplitLocalOrigin
}
