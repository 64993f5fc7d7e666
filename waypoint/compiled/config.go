package compiled

import (
	"net/netip"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/tracing"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/history"
	"github.com/gowaypoint/gowaypoint/waypoint/localreply"
	"github.com/gowaypoint/gowaypoint/waypoint/recheck"
	"github.com/gowaypoint/gowaypoint/waypoint/route"

	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	tlsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/tls/v3"
)

// Program is one compiled configuration.
type Config struct {
	// Version counts the Programs of this process, from 1.
	Version uint64
	// Listeners are those with a socket address: the HBONE port.
	Listeners []*Listener
	// Dispatches are the internal listeners that pick chains, by name, so that an open tunnel finds its chain again.
	InternalListeners map[string]*InternalListener
	// Clusters are all clusters, those that have no endpoints yet included.
	Clusters map[string]*Cluster
	// Warming holds the chains that wait for an extension config, a route
	// configuration or a Wasm module. Each maps to its previous version, or to nil
	// if it has no usable one. See [Program.Serving].
	WarmingChains map[*Chain]*Chain
}

// Serving returns the chain that serves the traffic of c: the previous version
// while c is warming, and c itself otherwise. c may be nil.
func (p *Config) ServingChain(c *Chain) *Chain {
	if previous := p.WarmingChains[c]; previous != nil {
		return previous
	}
	return c
}

// Await is something that a chain needs, and that has not come.
type PendingResource struct {
	Name string
	// Slow: it takes seconds when all is well, as a module does that is fetched and compiled. istiod sends the others in milliseconds.
	Slow bool
}

// Listener is a port that is bound (connect_terminate).
type Listener struct {
	Name      string
	Addresses []netip.AddrPort
	Chain     *Chain
	// TLS is the downstream context; nil means plaintext, which an HBONE listener never is.
	TLS *ServerTLS
	// Refused says why the listener serves nobody.
	ConfigErr error
}

// Dispatch is an internal listener (main_internal): it picks the chain for a tunnel.
type InternalListener struct {
	Name string
	// OriginalDst: listener filter original_dst is there, so the tunnel's authority becomes its local address.
	RestoresOriginalDst bool
	// Authorities is tried first when it is not nil: CONNECT authority "host:port" (multi-network).
	Authorities map[string]*PortMatch
	// Ranges is matched by longest prefix; the first listed wins among equals. See [Dispatch.Lookup].
	Addresses *AddressTable
	// Else is for tunnels that neither table knows: on_no_match of the outermost matcher, default_filter_chain, or the one
	// chain of a listener that does not match. nil: they are closed (NR).
	DefaultMatch *PortMatch
	// HTTPInspector: the listener filter is there; ports in HTTPInspectorDisabled are not sniffed.
	HTTPInspector         bool
	HTTPInspectorDisabled PortSet
	// TLSInspector likewise; it finds the requested server name.
	TLSInspector         bool
	TLSInspectorDisabled PortSet
	// InspectTimeout bounds the wait for the first bytes. xDS: listener_filters_timeout; Envoy's default is 15 s.
	InspectTimeout time.Duration
	// ContinueOnTimeout: a connection whose inspection timed out goes on as one of an unknown protocol, instead of being closed.
	ContinueOnTimeout bool
	// BufferLimit is per_connection_buffer_limit_bytes, or 0 if it is not set.
	BufferLimit int
	// Logs get a record for each tunnel that finds no chain (flag NR).
	AccessLogs []filter.AccessLog
	ConfigErr  error
}

// Chain is a filter chain.
type Chain struct {
	Name string
	// Network filters before the terminal one, in order.
	NetworkFilters []filter.Network
	// NetworkPlan describes the network filters for a recheck after a push.
	NetworkPlan *recheck.Plan
	// ReadsServerName: one of them decides by the name in the client's TLS hello.
	ReadsServerName bool
	// One of HTTP and TCP is set, unless Refused is.
	HTTP      *HTTPManager
	TCP       *TCPProxy
	ConfigErr error
	// History is a cache that requests update atomically. It is the only field that
	// changes after compilation.
	History history.Handle
}

// HTTP is an http_connection_manager.
type HTTPManager struct {
	StatPrefix string
	// Codec of the downstream: AUTO looks for the HTTP/2 preface.
	Codec hcmv3.HttpConnectionManager_CodecType

	// ServerName with ServerHeader says what the Server header of a response becomes.
	ServerName   string
	ServerHeader hcmv3.HttpConnectionManager_ServerHeaderTransformation

	NormalizePath  bool
	MergeSlashes   bool
	EscapedSlashes hcmv3.HttpConnectionManager_PathWithEscapedSlashesAction // what becomes of %2F and %5C in a path

	// Pages are for answers of the proxy's own; nil: they have their usual text.
	LocalReplies *localreply.Rewriter

	// These make the authority another one before filters and routes see it. The matching port is the one that the client has dialled.
	StripAnyPort, StripMatchingPort, StripHostDot bool

	// AddressDetectors find the client's address in place of UseRemoteAddress and
	// XFFTrustedHops (original_ip_detection_extensions). They are tried in order.
	AddressDetectors []AddressDetector
	// IgnoredUpgrades matches the Upgrade protocols that are removed from HTTP/1.1
	// requests (ignore_http_11_upgrade). It is nil if there are none.
	IgnoredUpgrades *route.NameMatcher
	// RejectAbsoluteURL is true if allow_absolute_url is false.
	RejectAbsoluteURL bool

	UseRemoteAddress     bool
	XFFTrustedHops       uint32
	ClientCert           hcmv3.HttpConnectionManager_ForwardClientCertDetails // what becomes of x-forwarded-client-cert
	GenerateRequestID    bool
	PreserveRequestID    bool // an external client's x-request-id is kept
	ReturnRequestID      bool // answers have the request's x-request-id
	SkipXFFAppend        bool
	AppendXForwardedPort bool
	Proxy100Continue     bool
	AcceptHTTP10         bool
	SuppressEnvoyHeaders bool // router: suppress_envoy_headers
	// StrictHeaders are x-envoy-… request headers, in lower case, that must have a value that makes sense (router: strict_check_headers).
	StrictHeaders         []string
	RejectUnderscores     bool // headers_with_underscores_action REJECT_REQUEST
	DropUnderscores       bool // … DROP_HEADER
	MaxRequestHeaderBytes int  // 60 KiB unless max_request_headers_kb says otherwise
	MaxRequestHeaders     int  // 100 unless max_headers_count says otherwise

	// HeaderCase is how the names of fields are written in HTTP/1.1 (header_key_format).
	HeaderCase header.CaseFormat

	// Upgrades are the tokens that may be asked for, lower-case ("websocket", "connect").
	Upgrades []string

	StreamIdleTimeout     time.Duration // 0: none
	RequestTimeout        time.Duration
	RequestHeadersTimeout time.Duration
	IdleTimeout           time.Duration // of a connection without requests; Envoy's default is 1 h
	MaxStreamDuration     time.Duration
	DrainTimeout          time.Duration // between the two GOAWAYs; Envoy's default is 5 s

	// Life is that of a connection that clients make.
	Lifetime ConnectionLifetime

	HTTP2 HTTP2Settings

	// Filters in the order of the config, without the router.
	Filters []Filter
	// Plan describes the filters for a recheck after a push.
	RecheckPlan *recheck.Plan

	Routes     *route.Config
	AccessLogs []filter.AccessLog
	LogDetails telemetry.Details // by the logs
	Tracer     *tracing.Tracer   // nil: no tracing
}

// An AddressDetector reads the client's address from a request header.
type AddressDetector struct {
	// Header is the lower-case name of a header that contains only the address. If
	// it is empty, the detector reads X-Forwarded-For.
	Header string
	// RejectStatus is the status for a request without a valid Header. If it is 0,
	// the next detector is tried.
	RejectStatus int

	// TrustedHops is the number of X-Forwarded-For entries to skip from the right.
	TrustedHops int
	// TrustedRanges replaces TrustedHops if it is not empty. The peer must be in one
	// of the ranges, and the client is the last entry that is not.
	TrustedRanges []netip.Prefix
	// AppendPeer adds the peer's address to X-Forwarded-For.
	AppendPeer bool
}

// Filter is a filter with what else it does, nil where it does nothing: looked up once instead of for each request.
type Filter struct {
	filter.HTTP
	Responder filter.Responder
	Finisher  filter.Finisher
	// Stage is true if the filter is a guard or transformer of [HTTP.Plan]. The
	// request's attributes are saved after it has run.
	IsRecheckStage bool
}

// NewFilter looks at what a filter does.
func NewFilter(f filter.HTTP) Filter {
	out := Filter{HTTP: f}
	out.Responder, _ = f.(filter.Responder)
	out.Finisher, _ = f.(filter.Finisher)
	return out
}

// TCP is a tcp_proxy.
type TCPProxy struct {
	// Clusters has one entry with any weight, or several that share connections by weight.
	Clusters    []WeightedCluster
	TotalWeight uint32
	// IdleTimeout closes a session on which nothing moved either way; 0: none. Envoy's default is 1 h.
	IdleTimeout time.Duration
	// MaxDuration bounds a session; 0: none.
	MaxDuration  time.Duration
	HashSourceIP bool
	// NamePort is dialled where the client's TLS hello names the endpoint (sni_dynamic_forward_proxy); 0: none does.
	SNIPort uint16
	// ConnectAttempts is how often a connection is tried, each time with an endpoint picked anew (max_connect_attempts).
	ConnectAttempts int
	// Tunnel is the request that opens each session if the cluster's endpoints are
	// forward proxies (tunneling_config). It is nil otherwise.
	Tunnel     *ConnectRequest
	AccessLogs []filter.AccessLog
	LogDetails telemetry.Details // by the logs
}

// WeightedCluster names one of several destinations.
type WeightedCluster struct {
	Name   string
	Weight uint32
}

// ServerTLS is a DownstreamTlsContext.
type ServerTLS struct {
	// Key is equal for contexts with equal content: it is made of the message's bytes.
	Key     string
	Context *tlsv3.DownstreamTlsContext
}

// ClientTLS is an UpstreamTlsContext. Connections are pooled by Key, so that a push which changes nothing keeps them.
type ClientTLS struct {
	Key     string
	Context *tlsv3.UpstreamTlsContext
}
