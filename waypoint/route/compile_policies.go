package route

import (
	"cmp"
	"errors"
	"fmt"
	"strings"
	"time"

	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	previoushostsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/retry/host/previous_hosts/v3"
	prioritiesv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/retry/priority/previous_priorities/v3"

	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsvalue"
)

const (
	// Envoy's default retry backoff starts at 25 ms and is capped at ten times
	// the base interval.
	defaultBackoff   = 25 * time.Millisecond
	maxBackoffFactor = 10
)

// compileRetry compiles the retry policy p. It returns nil if p is nil.
func (c *compiler) compileRetry(p *routev3.RetryPolicy, path string) (*RetryPolicy, error) {
	if p == nil {
		return nil, nil
	}
	r := &RetryPolicy{
		// Envoy's defaults.
		Conditions:        ParseRetryOn(p.GetRetryOn()),
		MaxRetries:        xdsvalue.ValueOr(p.GetNumRetries(), 1),
		MaxHostPicks:      1,
		PerTryTimeout:     xdsvalue.Timeout(p.GetPerTryTimeout(), 0),
		PerTryIdleTimeout: xdsvalue.Timeout(p.GetPerTryIdleTimeout(), 0),
		BackoffBase:       defaultBackoff,
	}
	for _, t := range strings.Split(p.GetRetryOn(), ",") {
		if t = strings.TrimSpace(t); t != "" && retryConditionsByName[t] == 0 {
			c.warnIgnoredField(path+".retry_on",
				fmt.Sprintf("unknown retry condition %q; list status codes in retriable_status_codes instead", t))
		}
	}
	if n := p.GetHostSelectionRetryMaxAttempts(); n > 0 {
		r.MaxHostPicks = int(min(n, 1<<16))
	}
	for _, s := range p.GetRetriableStatusCodes() {
		r.Statuses = append(r.Statuses, int(s))
	}
	for i, h := range p.GetRetryHostPredicate() {
		if h.GetTypedConfig().MessageIs(&previoushostsv3.PreviousHostsPredicate{}) {
			r.SkipPreviousHosts = true
		} else {
			c.warnIgnoredField(indexedField(path+".retry_host_predicate", i),
				fmt.Sprintf("%q is not supported", h.GetName()))
		}
	}
	if rp := p.GetRetryPriority(); rp != nil {
		var previous prioritiesv3.PreviousPrioritiesConfig
		if rp.GetTypedConfig().MessageIs(&previous) {
			if err := rp.GetTypedConfig().UnmarshalTo(&previous); err != nil || previous.GetUpdateFrequency() <= 0 {
				return nil, errors.New("retry_priority: update_frequency must be greater than 0")
			}
			r.PriorityUpdateFrequency = int(previous.GetUpdateFrequency())
		} else {
			c.warnIgnoredField(path+".retry_priority", fmt.Sprintf("%q is not supported", rp.GetName()))
		}
	}
	if b := p.GetRetryBackOff(); b != nil {
		r.BackoffBase = max(b.GetBaseInterval().AsDuration(), time.Millisecond)
		if m := b.GetMaxInterval(); m != nil {
			r.BackoffMax = max(m.AsDuration(), time.Millisecond)
			if r.BackoffMax < r.BackoffBase {
				return nil, errors.New("retry_back_off: max_interval is less than base_interval")
			}
		}
	}
	r.BackoffMax = cmp.Or(r.BackoffMax, maxBackoffFactor*r.BackoffBase)
	for i, m := range p.GetRetriableHeaders() {
		h, err := compileHeaderMatch(m)
		switch {
		case errors.Is(err, errUnsupported):
			c.warnIgnoredField(indexedField(path+".retriable_headers", i), err.Error())
		case err != nil:
			return nil, wrapFieldError(indexedField("retriable_headers", i), err)
		default:
			r.RetriableHeaders = append(r.RetriableHeaders, h)
		}
	}
	return r, c.compileRetryHeaders(r, p, path)
}

// compileMirrors compiles the route's mirror policies. If the route has none,
// it uses those of the virtual host, or else those of the route configuration.
func (c *compiler) compileMirrors(a *routev3.RouteAction, path string, v *routev3.VirtualHost) ([]Mirror, error) {
	list := a.GetRequestMirrorPolicies()
	if len(list) == 0 {
		if list = v.GetRequestMirrorPolicies(); len(list) == 0 {
			list = c.config.GetRequestMirrorPolicies()
		}
	}
	var out []Mirror
	for i, p := range list {
		fieldPath := indexedField("request_mirror_policies", i)
		if (p.GetCluster() == "") == (p.GetClusterHeader() == "") {
			return nil, errors.New(fieldPath + ": exactly one of cluster and cluster_header must be set")
		}
		if p.GetCluster() == "" || len(p.GetRequestHeadersMutations()) > 0 || p.GetHostRewriteLiteral() != "" {
			// Mirroring without these options could expose credentials or reach
			// the wrong host. The fields are reported as unsupported.
			continue
		}
		m := Mirror{
			Cluster:      p.GetCluster(),
			Part:         Fraction{100, 100},
			HostSuffix:   !p.GetDisableShadowHostSuffixAppend(),
			TraceSampled: optionalBool(p.GetTraceSampled()),
		}
		if f := p.GetRuntimeFraction(); f != nil {
			m.Part = *c.compileFraction(f, path+"."+fieldPath+".runtime_fraction")
		}
		out = append(out, m)
	}
	return out, nil
}

func (c *compiler) compileHashPolicies(path string, list []*routev3.RouteAction_HashPolicy) ([]HashPolicy, error) {
	var out []HashPolicy
	for i, p := range list {
		h := HashPolicy{Terminal: p.GetTerminal()}
		switch s := p.GetPolicySpecifier().(type) {
		case *routev3.RouteAction_HashPolicy_Header_:
			h.Header = strings.ToLower(s.Header.GetHeaderName())
			var err error
			h.HeaderRewrite, err = c.compileRegexRewrite(indexedField(path+".hash_policy", i)+
				".header.regex_rewrite",
				s.Header.GetRegexRewrite())
			if err != nil {
				return nil, wrapFieldError(indexedField("hash_policy", i)+".header.regex_rewrite", err)
			}
		case *routev3.RouteAction_HashPolicy_Cookie_:
			h.CookiePath = s.Cookie.GetPath()
			h.Cookie = s.Cookie.GetName()
			if t := s.Cookie.GetTtl(); t != nil {
				h.CookieTTL = new(t.AsDuration().Truncate(time.Second)) // Max-Age is in seconds
			}
			for _, a := range s.Cookie.GetAttributes() {
				h.CookieAttributes += "; " + a.GetName()
				if a.GetValue() != "" {
					h.CookieAttributes += "=" + a.GetValue()
				}
			}
			if !isSafeHeaderValue(h.Cookie + h.CookiePath) {
				c.warnIgnoredField(indexedField(path+".hash_policy", i), "ignored, because the cookie has a line break or NUL")
				continue
			}
		case *routev3.RouteAction_HashPolicy_ConnectionProperties_:
			h.SourceIP = s.ConnectionProperties.GetSourceIp()
			if !h.SourceIP {
				continue
			}
		case *routev3.RouteAction_HashPolicy_QueryParameter_:
			h.Query = s.QueryParameter.GetName()
		default: // filter_state; reported by checkFields
			continue
		}
		out = append(out, h)
	}
	return out, nil
}

// RetryOn is a bit set of retry_on conditions.
type RetryOn uint32

// The retry conditions of x-envoy-retry-on and x-envoy-retry-grpc-on.
const (
	Retry5xx RetryOn = 1 << iota
	RetryGatewayError
	RetryReset
	RetryResetBeforeRequest
	RetryConnectFailure
	RetryEnvoyRatelimited
	RetryRetriable4xx
	RetryRefusedStream
	RetryRetriableStatusCodes
	RetryRetriableHeaders
	RetryHTTP3PostConnectFailure
	RetryGRPCCancelled
	RetryGRPCDeadlineExceeded
	RetryGRPCInternal
	RetryGRPCResourceExhausted
	RetryGRPCUnavailable
)

// ParseRetryOn parses a comma-separated list of HTTP and gRPC retry conditions,
// such as "5xx,unavailable". It silently ignores unknown conditions, as Envoy
// does. [Compile] returns a warning for those that appear in a route's
// retry_on.
func ParseRetryOn(tokens string) RetryOn {
	var on RetryOn
	for tokens != "" {
		var t string
		t, tokens, _ = strings.Cut(tokens, ",")
		on |= retryConditionsByName[strings.TrimSpace(t)]
	}
	return on
}

var retryConditionsByName = map[string]RetryOn{
	"5xx":                        Retry5xx,
	"gateway-error":              RetryGatewayError,
	"reset":                      RetryReset,
	"reset-before-request":       RetryResetBeforeRequest,
	"connect-failure":            RetryConnectFailure,
	"envoy-ratelimited":          RetryEnvoyRatelimited,
	"retriable-4xx":              RetryRetriable4xx,
	"refused-stream":             RetryRefusedStream,
	"retriable-status-codes":     RetryRetriableStatusCodes,
	"retriable-headers":          RetryRetriableHeaders,
	"http3-post-connect-failure": RetryHTTP3PostConnectFailure,
	"cancelled":                  RetryGRPCCancelled,
	"deadline-exceeded":          RetryGRPCDeadlineExceeded,
	"internal":                   RetryGRPCInternal,
	"resource-exhausted":         RetryGRPCResourceExhausted,
	"unavailable":                RetryGRPCUnavailable,
}
