package route

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	"github.com/gowaypoint/gowaypoint/telemetry/format"
	"github.com/gowaypoint/gowaypoint/waypoint/xdsfields"
	"github.com/gowaypoint/gowaypoint/waypoint/xdsvalue"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/anypb"
)

// Options are what Compile takes from the rest of the program. The zero value is usable.
type Options struct {
	// PerRoute compiles one entry of typed_per_filter_config, which stands at a place such as "virtual_hosts[0].routes[1]", for whoever
	// knows the filters of the chain. nil without an error: the entry concerns no filter that is there. An error refuses the routes that
	// the entry is for. Without PerRoute there are no filters.
	CompilePerRoute func(location, filter string, config *anypb.Any) (any, error)
	// Format is for the operators in header values.
	Format format.Options
	// Node is what rate limits call source_cluster: node.cluster of the bootstrap.
	NodeCluster string
	// SuppressEnvoyHeaders is the router's suppress_envoy_headers: rewrites leave no x-envoy-original-path and -host.
	SuppressEnvoyHeaders bool
}

// Compile compiles a route configuration.
//
// An error means that Envoy would not take the configuration either (a bad expression, a domain that is there twice, weights
// that add up to nothing); it names the route configuration, virtual host, route and field.
//
// What is valid and not honoured is named in notes, by field path. Where a request could pass, or go elsewhere, because of it,
// the routes concerned are Refused besides.
func Compile(rc *routev3.RouteConfiguration, o Options) (*Config, []string, error) {
	c := newCompiler(o)
	c.config = rc
	cfg, err := c.compile(rc)
	if err != nil {
		return nil, c.notes, fmt.Errorf("route configuration %q: %w", rc.GetName(), err)
	}
	return cfg, c.notes, nil
}

// compiler holds what the parts of one Compile share.
type compiler struct {
	changesResponses bool // headers of responses are changed
	opt              Options
	config           *routev3.RouteConfiguration
	notes            []string
	seenNotes        map[string]bool
	// refused is why the route at hand refuses: what was found in it so far, in its virtual host and in the configuration.
	routeErr error
}

func newCompiler(o Options) *compiler {
	o.Format.OmitEmpty = true // an absent operator is no "-" in a header, as in Envoy
	return &compiler{opt: o, seenNotes: map[string]bool{}}
}

// refuse makes the routes at hand refuse their requests. The rest of the configuration is compiled all the same.
func (c *compiler) failRoute(err error) { c.routeErr = errors.Join(c.routeErr, err) }

// note reports a field, once.
func (c *compiler) addNote(field, reason string) {
	if n := field + ": " + reason; !c.seenNotes[n] {
		c.seenNotes[n] = true
		c.notes = append(c.notes, n)
	}
}

// errUnsupported is in the errors about what Envoy has and this program does not: they refuse a route, not the configuration.
var errUnsupported = errors.New("is not supported")

// spare turns an error about what is not supported into a refusal, and leaves others.
func (c *compiler) failRouteIfUnsupported(path string, err error) error {
	if !errors.Is(err, errUnsupported) {
		return err
	}
	c.addNote(path, err.Error()+"; matching requests are rejected")
	c.failRoute(wrapFieldError(path, err))
	return nil
}

// at puts a field before an error. nil stays nil.
func wrapFieldError(field string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s: %w", field, err)
}

// index is the path of an element.
func indexPath(field string, i int) string { return fmt.Sprintf("%s[%d]", field, i) }

// all compiles the elements of the list that a field is.
func compileList[M, C any](field string, list []M, compile func(M) (C, error)) ([]C, error) {
	out := make([]C, 0, len(list))
	for i, m := range list {
		c, err := compile(m)
		if err != nil {
			return nil, wrapFieldError(indexPath(field, i), err)
		}
		out = append(out, c)
	}
	return out, nil
}

// join is a field in a message; the message's path may be empty.
func joinPath(path, field string) string {
	if path == "" {
		return field
	}
	return path + "." + field
}

func (c *compiler) compile(rc *routev3.RouteConfiguration) (*Config, error) {
	cfg := &Config{
		Name:                            rc.GetName(),
		MostSpecificHeaderMutationsWins: rc.GetMostSpecificHeaderMutationsWins(),
		AddOriginalHeaders:              !c.opt.SuppressEnvoyHeaders,
		IgnorePathParameters:            rc.GetIgnorePathParametersInPathMatching(),
		hosts:                           hostTable{ignorePort: rc.GetIgnorePortInHostMatching()},
	}
	for _, name := range rc.GetInternalOnlyHeaders() {
		cfg.InternalOnlyHeaders = append(cfg.InternalOnlyHeaders, strings.ToLower(name))
	}
	cfg.hosts.vhostHeader = strings.ToLower(rc.GetVhostHeader())
	c.auditFields(rc.ProtoReflect(), "")
	err := c.compileScope(&cfg.Scope, "", rc.GetRequestHeadersToAdd(), rc.GetRequestHeadersToRemove(),
		rc.GetResponseHeadersToAdd(), rc.GetResponseHeadersToRemove(), rc.GetTypedPerFilterConfig())
	if err != nil {
		return nil, err
	}
	for i, v := range rc.GetVirtualHosts() {
		host, err := c.compileVirtualHost(v, indexPath("virtual_hosts", i), cfg)
		if err != nil {
			return nil, fmt.Errorf("virtual host %q: %w", v.GetName(), err)
		}
		cfg.VirtualHosts = append(cfg.VirtualHosts, host)
	}
	cfg.ChangesResponses = c.changesResponses
	return cfg, nil
}

func (c *compiler) compileVirtualHost(v *routev3.VirtualHost, path string, cfg *Config) (*VirtualHost, error) {
	defer func(outer error) { c.routeErr = outer }(c.routeErr)
	host := &VirtualHost{Name: v.GetName(), Metadata: v.GetMetadata(), Config: cfg,
		AttemptCountInRequest:  v.GetIncludeRequestAttemptCount(),
		AttemptCountInResponse: v.GetIncludeAttemptCountInResponse(),
		SendTimeoutRetryHeader: v.GetIncludeIsTimeoutRetryHeader()}
	if len(v.GetDomains()) == 0 {
		return nil, errors.New("domains: must not be empty")
	}
	for _, d := range v.GetDomains() {
		if err := cfg.hosts.add(d, host); err != nil {
			return nil, err
		}
	}
	c.auditFields(v.ProtoReflect(), path)
	err := c.compileScope(&host.Scope, path, v.GetRequestHeadersToAdd(), v.GetRequestHeadersToRemove(),
		v.GetResponseHeadersToAdd(), v.GetResponseHeadersToRemove(), v.GetTypedPerFilterConfig())
	if err != nil {
		return nil, err
	}
	host.RateLimits, err = c.compileRateLimits(path, v.GetRateLimits())
	if err = c.failRouteIfUnsupported(path, err); err != nil {
		return nil, err
	}
	if v.GetMatcher() != nil {
		// Its routes are in a form that is not read here: all requests of the virtual host are refused.
		host.Routes = []*Route{{VirtualHost: host, ConfigErr: c.routeErr}}
		return host, nil
	}
	for i, r := range v.GetRoutes() {
		compiled, err := c.compileRoute(r, indexPath(path+".routes", i), v, host)
		if err != nil {
			return nil, fmt.Errorf("route %d %q: %w", i, r.GetName(), err)
		}
		host.Routes = append(host.Routes, compiled)
	}
	if len(host.Routes) == 0 && c.routeErr != nil {
		host.Routes = []*Route{{VirtualHost: host, ConfigErr: c.routeErr}}
	}
	host.index = newRouteIndex(host.Routes)
	host.requireTLS(v.GetRequireTls())
	return host, nil
}

// requireTLS makes the route that answers what did not come over TLS, with a redirect as in Envoy.
func (v *VirtualHost) requireTLS(want routev3.VirtualHost_TlsRequirementType) {
	if want == routev3.VirtualHost_NONE {
		return
	}
	v.tlsExternalOnly = want == routev3.VirtualHost_EXTERNAL_ONLY
	v.tlsRedirect = &Route{VirtualHost: v, Redirect: &Redirect{Status: 301, HTTPS: true}}
}

func (c *compiler) compileRoute(
	r *routev3.Route, path string, v *routev3.VirtualHost, host *VirtualHost,
) (*Route, error) {
	defer func(outer error) { c.routeErr = outer }(c.routeErr)
	if err := r.Validate(); err != nil {
		return nil, err
	}
	out := &Route{
		Name: r.GetName(), Metadata: r.GetMetadata(), VirtualHost: host,
		Operation:          r.GetDecorator().GetOperation(),
		PropagateOperation: r.GetDecorator() != nil && xdsvalue.Or(r.GetDecorator().GetPropagate(), true),
	}
	c.auditFields(r.ProtoReflect(), path)
	if err := c.compileMatch(&out.Match, r.GetMatch(), path+".match"); err != nil {
		return nil, wrapFieldError("match", err)
	}
	err := c.compileScope(&out.Scope, path, r.GetRequestHeadersToAdd(), r.GetRequestHeadersToRemove(),
		r.GetResponseHeadersToAdd(), r.GetResponseHeadersToRemove(), r.GetTypedPerFilterConfig())
	if err != nil {
		return nil, err
	}
	switch action := r.GetAction().(type) {
	case *routev3.Route_Route:
		out.Forward, err = c.compileForward(action.Route, path+".route", &out.Match, v)
		err = wrapFieldError("route", err)
	case *routev3.Route_Redirect:
		out.Redirect, err = c.compileRedirect(action.Redirect, path+".redirect", &out.Match)
		err = wrapFieldError("redirect", err)
	case *routev3.Route_DirectResponse:
		out.Direct, err = compileDirectResponse(action.DirectResponse)
		err = wrapFieldError("direct_response", err)
	default: // as a rule the audit has refused it
		c.routeErr = cmp.Or(c.routeErr, errors.New(path+": the route has no supported action"))
	}
	out.ConfigErr = c.routeErr
	return out, err
}

// fraction reads a RuntimeFractionalPercent. There is no runtime: its key is reported and the default holds.
func (c *compiler) compileFraction(f *corev3.RuntimeFractionalPercent, path string) *Fraction {
	if key := f.GetRuntimeKey(); key != "" {
		c.addNote(path+".runtime_key",
			fmt.Sprintf("Envoy runtime keys are not supported; using the default value of %q", key))
	}
	n, denominator := xdsvalue.Fraction(f.GetDefaultValue())
	return &Fraction{n, denominator}
}

// audit notes the fields that are set and not honoured, by path, in the message and in those of this API that it holds, down to virtual
// hosts and routes, which have an audit of their own. It refuses for those that may not be passed over.
func (c *compiler) auditFields(m protoreflect.Message, path string) {
	all, table := m.Descriptor().Fields(), xdsfields.Load()
	for i := range all.Len() {
		f := all.Get(i)
		if !m.Has(f) {
			continue
		}
		fieldPath, rule := joinPath(path, string(f.Name())), table.RuleFor(f)
		switch {
		case rule.Class == xdsfields.FailClosed && rule.EnforcedElsewhere: // otherwise it refuses more than routes
			c.addNote(fieldPath, "is not supported; matching requests are rejected")
			c.failRoute(errors.New(fieldPath + " is not supported"))
		case rule.Class == xdsfields.Reported:
			c.addNote(fieldPath, "is not supported and is ignored")
		case rule.Class != xdsfields.Supported || rule.CoversSubfields, f.Name() == "virtual_hosts",
			f.Name() == "routes", f.IsMap(), !isRouteMessage(f.Message()):
		case f.IsList():
			list := m.Get(f).List()
			for k := range list.Len() {
				c.auditFields(list.Get(k).Message(), indexPath(fieldPath, k))
			}
		default:
			c.auditFields(m.Get(f).Message(), fieldPath)
		}
	}
}

func isRouteMessage(m protoreflect.MessageDescriptor) bool {
	return m != nil && strings.HasPrefix(string(m.FullName()), "envoy.config.route.v3.")
}
