package route

import (
	"regexp"
	"slices"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry/format"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
)

// Level is what a route configuration, a virtual host, a route and a weighted cluster can each say of the messages that come by them.
type Scope struct {
	RequestHeaders  HeaderOps
	ResponseHeaders HeaderOps
	// FilterConfigs is typed_per_filter_config, compiled by the filters it names.
	FilterConfigs map[string]any
}

// Config is a compiled RouteConfiguration. [Compile] makes it.
type Config struct {
	Scope
	Name  string
	hosts hostTable
	// VirtualHosts in the order of the config, for those who explain it; Match looks into a table.
	VirtualHosts []*VirtualHost

	MostSpecificHeaderMutationsWins bool
	// OriginalHeaders: a rewrite leaves x-envoy-original-path and x-envoy-original-host, as in Envoy unless the router has
	// suppress_envoy_headers.
	AddOriginalHeaders bool

	// ChangesResponses: a header is added to responses or taken off, somewhere in it.
	ChangesResponses bool

	// InternalOnlyHeaders are removed from every request before filters see it,
	// because no client counts as internal. The names are in lower case.
	InternalOnlyHeaders []string

	// IgnorePathParameters is ignore_path_parameters_in_path_matching: routes and policy see the path without them.
	IgnorePathParameters bool
}

// VirtualHost is a set of domains and their routes.
type VirtualHost struct {
	Scope
	Name       string
	Routes     []*Route
	Metadata   *corev3.Metadata
	RateLimits []RateLimit
	Config     *Config
	// AttemptCount and AttemptCountInResponse tell the endpoint and the client, in x-envoy-attempt-count, which attempt it is.
	AttemptCountInRequest, AttemptCountInResponse bool
	// TimeoutRetry tells the endpoint of a further attempt, in x-envoy-is-timeout-retry, whether the one before took too long.
	SendTimeoutRetryHeader bool

	index *routeIndex // of Routes; nil: they are few
	// toTLS answers what did not come over TLS (require_tls); nil: everything is served.
	tlsRedirect *Route
	// externalOnly: toTLS is for requests that are not internal.
	tlsExternalOnly bool
}

// Route is a match and what follows from it. One of Forward, Redirect, Direct is set, unless Refused is.
type Route struct {
	Scope
	Name  string
	Match Match

	Forward  *Forward
	Redirect *Redirect
	Direct   *DirectResponse

	// Operation is decorator.operation: the span's name.
	Operation string
	// PropagateOperation is decorator.propagate: send x-envoy-decorator-operation. Default true.
	PropagateOperation bool
	Metadata           *corev3.Metadata

	VirtualHost *VirtualHost
	// Refused: the route holds something that may not be passed over; requests that match it get a 500.
	ConfigErr error
}

// FilterConfig returns the most specific per-route config of a filter instance, by the filter's name in the chain:
// weighted cluster, then route, virtual host, route configuration. nil if there is none.
func (r *Route) FilterConfig(name string, choice *WeightedCluster) any {
	if choice != nil {
		if c, ok := choice.FilterConfigs[name]; ok {
			return c
		}
	}
	for _, l := range r.scopes() {
		if c, ok := l.FilterConfigs[name]; ok {
			return c
		}
	}
	return nil
}

// ConfigsOf returns all per-route configurations that a request has for a filter that merges them: that of the route configuration, of the virtual host,
// of the route, of the weighted cluster. Like [filter.Life.PerRoute], it routes the request.
func FilterConfigs(x *filter.Exchange, name string) (all []any) {
	nearest := x.PerRoute(name)
	if nearest == nil {
		return nil
	}
	to, _ := x.Route()
	if r, ok := to.(*Route); ok && r != nil && r.VirtualHost != nil {
		l := r.scopes()
		for _, l := range slices.Backward(l[:]) {
			if c, ok := l.FilterConfigs[name]; ok {
				all = append(all, c)
			}
		}
	}
	if !slices.Contains(all, nearest) { // it is the weighted cluster's
		all = append(all, nearest)
	}
	return all
}

// levels are those that hold for requests of the route, the most specific first.
func (r *Route) scopes() [3]*Scope {
	return [...]*Scope{&r.Scope, &r.VirtualHost.Scope, &r.VirtualHost.Config.Scope}
}

// Forward sends the request to a cluster (envoy.config.route.v3.RouteAction).
type Forward struct {
	// Clusters has one entry, or several that share requests by weight.
	Clusters    []WeightedCluster
	TotalWeight uint32
	// ClusterHeader names the cluster in a request header, instead of Clusters. Lower-case.
	ClusterHeader string
	// NotFoundStatus answers when the cluster does not exist: 503, or 500 for the Gateway API.
	NotFoundStatus int
	// Connect: upgrade_configs has CONNECT with connect_config: the payload goes on as TCP.
	TerminatesConnect bool
	// Upgrades overrides the HCM's list per token (lower-case); see RouteAction.upgrade_configs.
	Upgrades map[string]bool

	Timeout        time.Duration // the whole request, 0: none. Envoy's default is 15 s
	IdleTimeout    time.Duration // 0: the HCM's stream_idle_timeout; negative: none
	MaxGRPCTimeout time.Duration // with GRPCTimeout set
	// MaxStreamDuration takes the place of the connection manager's; 0: it does not, negative: there is no limit.
	MaxStreamDuration time.Duration
	UseGRPCTimeout    bool // grpc-timeout is honoured up to MaxGRPCTimeout (0: unbounded)
	Retry             *RetryPolicy

	// At most one of PrefixRewrite, RegexRewrite and PathFormat is set. The query stays as it is.
	PrefixRewrite     string         // takes the place of the part of the path that the route matched
	RegexRewrite      *RegexRewrite  // of the path before the query
	PathFormat        *format.Format // path_rewrite: all of the path before the query; an empty result changes nothing
	HostRewrite       string         // host_rewrite_literal
	AutoHostRewrite   bool           // auto_host_rewrite: the endpoint's DNS name
	HostRewriteHeader string         // host_rewrite_header; lower-case
	HostPathRegex     *RegexRewrite  // host_rewrite_path_regex
	HostFormat        *format.Format // host_rewrite, with operators
	AppendXFH         bool           // append_x_forwarded_host

	// HashPolicies are hash_policy; see [Forward.Hash].
	HashPolicies []HashPolicy
	Mirrors      []Mirror

	// RateLimits are for rate limit filters; with IncludeHostLimits those of the virtual host hold too. See [Route.RateLimits].
	RateLimits        []RateLimit
	IncludeHostLimits bool

	match *Match // says what PrefixRewrite replaces
}

// WeightedCluster is one destination.
type WeightedCluster struct {
	Scope
	Name        string
	Weight      uint32
	HostRewrite string
}

// Redirect answers with a Location (RedirectAction).
type Redirect struct {
	Status int
	Scheme string // "" keeps the request's
	HTTPS  bool   // https_redirect: the scheme is https
	Host   string
	Port   uint32
	// At most one of Path, PrefixRewrite and RegexRewrite is set; see [Forward] for the latter two.
	Path          string
	PrefixRewrite string
	RegexRewrite  *RegexRewrite
	StripQuery    bool

	match *Match // says what PrefixRewrite replaces
}

// Direct answers without an upstream (DirectResponseAction).
type DirectResponse struct {
	Status int
	Body   string
}

// RegexRewrite replaces every match; Substitution is in Go's ${n} form.
type RegexRewrite struct {
	Pattern      *regexp.Regexp
	Substitution string
}

// Retry is RetryPolicy.
type RetryPolicy struct {
	Conditions        RetryOn
	Statuses          []int // retriable_status_codes
	MaxRetries        uint32
	PerTryTimeout     time.Duration // 0: none
	PerTryIdleTimeout time.Duration // 0: none
	// SkipPrevious: predicate previous_hosts; HostAttempts bounds the picks.
	SkipPreviousHosts bool
	MaxHostPicks      int
	// PreviousPriorities: after so many attempts, and each time after as many more, the priorities that were tried are left out
	// (retry_priority previous_priorities, update_frequency); 0: never.
	PriorityUpdateFrequency int
	BackoffBase             time.Duration // Envoy's default is 25 ms
	BackoffMax              time.Duration // default 10 × base
	RetriableHeaders        []HeaderMatch
	// RequestHeaders is retriable_request_headers. If it is not nil, only requests
	// that match one of its entries are retried. See [Retry.Allows].
	RequestHeaders []HeaderMatch
	// ResetHeaders are the response headers that can set the delay before a retry,
	// up to MaxResetDelay (rate_limited_retry_back_off). See [Retry.ResetDelay].
	ResetHeaders  []ResetHeader
	MaxResetDelay time.Duration
}

// HashPolicy is one source of a request's hash.
type HashPolicy struct {
	Header        string // lower-case
	HeaderRewrite *RegexRewrite
	Query         string
	SourceIP      bool
	Cookie        string
	CookieTTL     *time.Duration // not nil: make the cookie when it is absent; 0: a session cookie
	CookiePath    string
	// CookieAttributes are appended to the Set-Cookie field, as "; name" or "; name=value".
	CookieAttributes string
	Terminal         bool
}

// Mirror sends a copy of the request elsewhere and forgets the answer.
type Mirror struct {
	Cluster string
	Part    Fraction // of the requests
	// HostSuffix: "-shadow" is appended to the authority, unless disable_shadow_host_suffix_append.
	HostSuffix bool
	// TraceSampled is trace_sampled; nil: as the request itself.
	TraceSampled *bool
}

// HeaderOps is what a level of the route configuration does to a head.
type HeaderOps struct {
	Add    []HeaderAdd
	Remove []string // lower-case
}

// HeaderAdd is one HeaderValueOption.
type HeaderAdd struct {
	Name   string // lower-case; never a pseudo-header, nor host
	Action corev3.HeaderValueOption_HeaderAppendAction
	// Value may hold %operators%; a constant has none and costs nothing.
	Value     *format.Format
	KeepEmpty bool
}
