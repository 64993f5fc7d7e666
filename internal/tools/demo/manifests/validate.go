package manifests

import (
	"cmp"
	"fmt"
	"maps"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/net/http/httpguts"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/durationpb"
	networkingv1 "istio.io/api/networking/v1alpha3"

	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
)

// A validator finds the mistakes for which a cluster rejects an object. It
// keeps the first one.
type validator struct {
	d   *manifestDocument
	err error
}

// check records a problem of the field at path unless ok is true.
func (v *validator) check(ok bool, path, format string, args ...any) {
	if !ok && v.err == nil {
		v.err = v.d.Errorf(path, format, args...)
	}
}

func validateVirtualService(d *manifestDocument, spec *networkingv1.VirtualService) error {
	v := &validator{d: d}
	for i, host := range spec.GetHosts() {
		v.check(host != "*", "spec.hosts", "the host * is allowed only for a gateway")
		for _, other := range spec.GetHosts()[:i] {
			v.check(!mesh.MatchesHost(host, other) && !mesh.MatchesHost(other, host), "spec.hosts",
				"the hosts %q and %q overlap", other, host)
		}
	}
	v.check(len(spec.GetHttp())+len(spec.GetTcp())+len(spec.GetTls()) > 0, "spec", "http, tcp or tls is required")
	v.exportTo(spec.GetExportTo())
	v.walk("spec", spec.ProtoReflect())
	return v.err
}

func validateDestinationRule(d *manifestDocument, spec *networkingv1.DestinationRule) error {
	v := &validator{d: d}
	v.check(spec.GetHost() != "", "spec.host", "missing")
	v.exportTo(spec.GetExportTo())
	v.walk("spec", spec.ProtoReflect())
	return v.err
}

func (v *validator) exportTo(list []string) {
	v.check(len(list) < 2 || !slices.Contains(list, "*"), "spec.exportTo", "* cannot be combined with other values")
}

// walk validates m and every message in it.
func (v *validator) walk(path string, m protoreflect.Message) {
	v.message(path, m.Interface())
	fields := m.Descriptor().Fields()
	for i := range fields.Len() {
		f := fields.Get(i)
		at := path + "." + f.JSONName()
		switch {
		case !m.Has(f), f.IsMap():
		case f.Kind() == protoreflect.Int32Kind && !f.IsList():
			v.check(m.Get(f).Int() >= 0, at, "must not be negative")
		case f.Message() == nil:
		case f.IsList():
			for j := range m.Get(f).List().Len() {
				v.walk(fmt.Sprintf("%s[%d]", at, j), m.Get(f).List().Get(j).Message())
			}
		default:
			v.walk(at, m.Get(f).Message())
		}
	}
}

var dnsLabel = lazyregexp.New(`^[a-zA-Z0-9]([-a-zA-Z0-9]{0,61}[a-zA-Z0-9])?$`)

// message validates the fields of m that are not messages.
func (v *validator) message(path string, m any) {
	switch m := m.(type) {
	case *networkingv1.HTTPRoute:
		v.rule(path, m)
	case *networkingv1.HTTPMatchRequest:
		v.match(path, m)
	case *networkingv1.HTTPRedirect:
		v.redirect(path, m)
	case *networkingv1.HTTPRetry:
		v.retries(path, m)
	case *networkingv1.Headers:
		v.headers(path+".request", m.GetRequest(), true)
		v.headers(path+".response", m.GetResponse(), false)
	case *networkingv1.HTTPRouteDestination:
		host := m.GetDestination().GetHost()
		v.check(host != "" && host != "*", path+".destination.host", "must name a host")
	case *networkingv1.Destination:
		v.check(m.GetSubset() == "" || dnsLabel().MatchString(m.GetSubset()), path+".subset", "must be a DNS label")
	case *networkingv1.PortSelector:
		v.check(m.GetNumber() > 0 && m.GetNumber() < 1<<16, path+".number", "must be between 1 and 65535")
	case *networkingv1.Percent:
		v.check(m.GetValue() >= 0 && m.GetValue() <= 100, path+".value", "must be between 0 and 100")
	case *networkingv1.HTTPRewrite:
		v.check(len(setFields(m)) > 0, path, "uri, uriRegexRewrite or authority is required")
		v.check(m.GetUri() == "" || m.GetUriRegexRewrite() == nil, path, "uri and uriRegexRewrite cannot be combined")
	case *networkingv1.RegexRewrite:
		v.regex(path+".match", m.GetMatch())
		v.check(m.GetRewrite() != "", path+".rewrite", "missing")
	case *networkingv1.HTTPDirectResponse:
		v.status(path+".status", int64(m.GetStatus()))
	default:
		v.fault(path, m)
		v.trafficPolicy(path, m)
	}
}

func (v *validator) rule(path string, m *networkingv1.HTTPRoute) {
	set := setFields(m)
	for _, action := range []string{"redirect", "directResponse"} {
		for _, other := range []string{"route", "fault", "rewrite", "redirect"} {
			v.check(action == other || !slices.Contains(set, action) || !slices.Contains(set, other), path,
				"%s and %s cannot be combined", action, other)
		}
	}
	v.check(len(m.GetRoute()) > 0 || m.GetRedirect() != nil || m.GetDirectResponse() != nil || m.GetDelegate() != nil,
		path, "route, redirect or directResponse is required")
	hasWeight := func(to *networkingv1.HTTPRouteDestination) bool { return to.GetWeight() != 0 }
	v.check(len(m.GetRoute()) < 2 || slices.ContainsFunc(m.GetRoute(), hasWeight), path+".route",
		"the weights add up to 0; give at least one destination a weight")
	v.check(m.GetRewrite().GetAuthority() == "" || HostHeader(m.GetHeaders().GetRequest()) == "", path,
		"rewrite.authority and headers.request both set the host")
	v.duration(path+".timeout", m.GetTimeout())
}

// HostHeader returns the value that h gives the Host header, or "".
func HostHeader(h *networkingv1.Headers_HeaderOperations) string {
	for _, values := range []map[string]string{h.GetSet(), h.GetAdd()} {
		for name, value := range values {
			if IsHostHeader(name) {
				return value
			}
		}
	}
	return ""
}

// IsHostHeader reports whether name is that of the Host header.
func IsHostHeader(name string) bool {
	return strings.EqualFold(name, "host") || strings.EqualFold(name, ":authority")
}

func (v *validator) match(path string, m *networkingv1.HTTPMatchRequest) {
	v.check(m.GetPort() < 1<<16, path+".port", "must be between 1 and 65535")
	if regex, ok := m.GetUri().GetMatchType().(*networkingv1.StringMatch_Regex); ok {
		v.regex(path+".uri.regex", regex.Regex)
	}
	all := map[string]*networkingv1.StringMatch{
		"scheme": m.GetScheme(), "method": m.GetMethod(), "authority": m.GetAuthority(),
	}
	for field, byName := range map[string]map[string]*networkingv1.StringMatch{
		"headers": m.GetHeaders(), "withoutHeaders": m.GetWithoutHeaders(), "queryParams": m.GetQueryParams(),
	} {
		for name, value := range byName {
			v.check(!strings.HasPrefix(name, "@"), path+"."+field, "only a gateway can match JWT claims")
			v.check(field == "queryParams" || httpguts.ValidHeaderFieldName(strings.TrimPrefix(name, ":")),
				path+"."+field, "invalid header name %q", name)
			if field != "withoutHeaders" || value.GetRegex() != "*" { // istiod takes "*" for presence
				all[field+"."+name] = value
			}
		}
	}
	for _, field := range slices.Sorted(maps.Keys(all)) {
		switch value := all[field].GetMatchType().(type) {
		case *networkingv1.StringMatch_Prefix:
			v.check(value.Prefix != "", path+"."+field+".prefix", "must not be empty")
		case *networkingv1.StringMatch_Regex:
			v.regex(path+"."+field+".regex", value.Regex)
		}
	}
}

func (v *validator) headers(path string, h *networkingv1.Headers_HeaderOperations, request bool) {
	for _, values := range []map[string]string{h.GetSet(), h.GetAdd()} {
		for name, value := range values {
			v.check((request && IsHostHeader(name)) || isOrdinaryHeader(name), path, "cannot set the header %q", name)
			v.check(httpguts.ValidHeaderFieldValue(value), path, "the value of %s has a control character", name)
			v.check(strings.Count(value, "%")%2 == 0, path, "the value of %s has a single %%; write %%%%", name)
		}
	}
	for _, name := range h.GetRemove() {
		v.check(isOrdinaryHeader(name), path+".remove", "cannot remove the header %q", name)
	}
}

func isOrdinaryHeader(name string) bool { return name != "" && name[0] != ':' && !IsHostHeader(name) }

func (v *validator) redirect(path string, m *networkingv1.HTTPRedirect) {
	v.check(len(setFields(m, "redirectCode")) > 0, path, "uri, authority, scheme or port is required")
	v.check(m.GetUri() == "" || m.GetPrefixRewrite() == "", path, "uri and prefixRewrite cannot be combined")
	v.check(slices.Contains([]string{"", "http", "https"}, m.GetScheme()), path+".scheme", "must be http or https")
	v.check(m.GetPort() < 1<<16, path+".port", "must be between 1 and 65535")
	// istiod accepts other codes, but sends a route without an action for them.
	v.check(isRedirectCode(int(m.GetRedirectCode())), path+".redirectCode", redirectCodeMessage, m.GetRedirectCode())
}

const redirectCodeMessage = "%d is not supported; use 301, 302, 303, 307 or 308"

func isRedirectCode(code int) bool { return slices.Contains([]int{0, 301, 302, 303, 307, 308}, code) }

var retryConditions = strings.Fields(`5xx gateway-error reset reset-before-request connect-failure retriable-4xx
	refused-stream retriable-status-codes retriable-headers envoy-ratelimited http3-post-connect-failure cancelled
	deadline-exceeded internal resource-exhausted unavailable`)

func (v *validator) retries(path string, m *networkingv1.HTTPRetry) {
	v.check(m.GetAttempts() != 0 || (m.GetRetryOn() == "" && m.GetPerTryTimeout() == nil), path,
		"retryOn and perTryTimeout require attempts")
	for condition := range strings.SplitSeq(cmp.Or(m.GetRetryOn(), "5xx"), ",") {
		code, _ := strconv.Atoi(condition)
		v.check(http.StatusText(code) != "" || slices.Contains(retryConditions, condition), path+".retryOn",
			"invalid condition %q: must be a status code or one of %s", condition, strings.Join(retryConditions, ", "))
	}
	v.duration(path+".perTryTimeout", m.GetPerTryTimeout())
	v.duration(path+".backoff", m.GetBackoff())
}

func (v *validator) fault(path string, m any) {
	switch m := m.(type) {
	case *networkingv1.HTTPFaultInjection:
		v.check(m.GetAbort() != nil || m.GetDelay() != nil, path, "abort or delay is required")
	case *networkingv1.HTTPFaultInjection_Delay:
		v.check(m.GetExponentialDelay() == nil, path+".exponentialDelay", "Istio does not support it")
		v.duration(path+".fixedDelay", m.GetFixedDelay())
	case *networkingv1.HTTPFaultInjection_Abort:
		switch e := m.GetErrorType().(type) {
		case *networkingv1.HTTPFaultInjection_Abort_HttpStatus:
			v.status(path+".httpStatus", int64(e.HttpStatus))
		case *networkingv1.HTTPFaultInjection_Abort_GrpcStatus:
			_, ok := GRPCStatus(e.GrpcStatus)
			v.check(ok, path+".grpcStatus", "invalid gRPC status %q; expected a name such as UNAVAILABLE", e.GrpcStatus)
		case *networkingv1.HTTPFaultInjection_Abort_Http2Error:
			v.check(false, path+".http2Error", "Istio does not support it")
		}
	}
}

func (v *validator) trafficPolicy(path string, m any) {
	switch m := m.(type) {
	case *networkingv1.Subset:
		v.check(dnsLabel().MatchString(m.GetName()), path+".name", "must be a DNS label")
	case *networkingv1.TrafficPolicy:
		v.check(len(setFields(m)) > 0, path, "must not be empty")
	case *networkingv1.TrafficPolicy_PortTrafficPolicy:
		v.check(m.GetPort() != nil && len(setFields(m)) > 1, path, "port and a setting are required")
	case *networkingv1.ConnectionPoolSettings:
		v.check(len(setFields(m)) > 0, path, "must not be empty")
		v.duration(path+".tcp.connectTimeout", m.GetTcp().GetConnectTimeout())
		v.duration(path+".http.idleTimeout", m.GetHttp().GetIdleTimeout())
	case *networkingv1.OutlierDetection:
		v.check(max(m.GetMaxEjectionPercent(), m.GetMinHealthPercent()) <= 100, path, "a percentage is above 100")
		v.duration(path+".interval", m.GetInterval())
		v.duration(path+".baseEjectionTime", m.GetBaseEjectionTime())
	case *networkingv1.LoadBalancerSettings_ConsistentHashLB_HTTPCookie:
		v.check(m.GetName() != "", path+".name", "missing")
	}
}

func (v *validator) regex(path, text string) {
	_, err := regexp.Compile(text)
	v.check(text != "", path, "must not be empty")
	v.check(err == nil, path, "%v", err)
}

func (v *validator) status(path string, status int64) {
	v.check(status >= 200 && status <= 599, path, "invalid status %d: must be between 200 and 599", status)
}

func (v *validator) duration(path string, d *durationpb.Duration) {
	v.check(d == nil || (d.AsDuration() > 0 && d.AsDuration()%time.Millisecond == 0), path,
		"invalid duration %v: must be a positive number of whole milliseconds", d.AsDuration())
}
