package config

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/tracing"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"

	accesslogv3 "github.com/envoyproxy/go-control-plane/envoy/config/accesslog/v3"
	endpointv3 "github.com/envoyproxy/go-control-plane/envoy/config/endpoint/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
)

// A settingsProxy receives the pushes of one case of [TestSettings].
type settingsProxy struct {
	t         *testing.T
	root      string
	isLarge   bool       // resources arrive in the forms that large ones have
	validator *Validator // nil if the file does not enable validation

	received         map[[2]string][]byte // by type and name
	accepted         Resources
	rejections       []*ValidationError
	result, previous pushResult
}

// A pushResult holds what a case can inspect.
type pushResult struct {
	*Compiler
	*compiled.Config
	Serving *compiled.Chain // for the connections of the internal listener "l"
	Wait    time.Duration   // until the next warming deadline
}

func newSettingsProxy(t *testing.T, in golden.Archive, isLarge bool) *settingsProxy {
	o := namedFakeOptions(t)
	o.EnableFilterChainWarming = strings.Contains(in.Text("options"), "warming")
	p := &settingsProxy{
		t:        t,
		root:     strings.TrimSpace(in.Text("root")),
		isLarge:  isLarge,
		received: map[[2]string][]byte{},
		result:   pushResult{Compiler: New(o), Config: &compiled.Config{}},
	}
	if strings.Contains(in.Text("options"), "validation") {
		p.validator = NewResourceValidator()
	}
	return p
}

// accept stores the valid resources of res, and returns those that have changed.
func (p *settingsProxy) accept(res Resources) Changes {
	changes := Changes{}
	p.rejections = nil
	for _, typeURL := range []string{TypeListener, TypeCluster, TypeEndpoint, TypeRoute, TypeExtension} {
		accepted, sent := p.accepted.ByType(typeURL, true), res.ByType(typeURL, false)
		for name := range accepted {
			if _, ok := sent[name]; !ok {
				delete(accepted, name)
				delete(p.received, [2]string{typeURL, name})
				changes[typeURL] = append(changes[typeURL], name)
			}
		}
		for name, r := range sent {
			if bytes.Equal(p.received[[2]string{typeURL, name}], r.Serialized) {
				continue
			}
			r, errs := p.validate(typeURL, name, r, accepted[name])
			p.rejections = append(p.rejections, errs...)
			if len(errs) == 0 {
				accepted[name] = r
				p.received[[2]string{typeURL, name}] = sent[name].Serialized
				changes[typeURL] = append(changes[typeURL], name)
			}
		}
	}
	return changes
}

func (p *settingsProxy) validate(typeURL, name string, r, old Resource) (Resource, []*ValidationError) {
	if p.validator == nil {
		return r, nil
	}
	if p.isLarge && typeURL == TypeEndpoint {
		// The real name follows, and replaces this one.
		padding := &endpointv3.ClusterLoadAssignment{ClusterName: strings.Repeat("x", largeAssignmentBytes)}
		r.Serialized = append(marshalDecoded(padding), r.Serialized...)
	}
	if p.isLarge {
		r = splitIntoRawFields(r, map[string][]byte{})
	}
	return p.validator.ValidateUpdate(typeURL, name, r, old)
}

// push compiles res, and checks the rules that hold for every push.
func (p *settingsProxy) push(res Resources) error {
	c := p.result.Compiler
	subscribed := c.EDSNames()
	changes := p.accept(res)
	config := c.CompileIncrementally(p.accepted, changes)
	p.previous = p.result
	p.result = pushResult{Compiler: c, Config: config}
	if l := config.InternalListeners["l"]; l != nil && l.DefaultMatch != nil && l.DefaultMatch.AnyPort != nil {
		p.result.Serving = config.ServingChain(l.DefaultMatch.AnyPort.Chain)
	}
	if deadline := c.NextWarmingDeadline(); !deadline.IsZero() {
		p.result.Wait = time.Until(deadline)
	}
	checkProblemReportIsComplete(p.t, c)

	var errs []error
	added, removed := c.EDSChanges()
	got := slices.Sorted(slices.Values(slices.Concat(c.EDSNames(), removed)))
	if want := slices.Sorted(slices.Values(slices.Concat(subscribed, added))); !slices.Equal(got, want) {
		errs = append(errs, fmt.Errorf("EDSChanges() = %v, %v, from %v to %v",
			added, removed, subscribed, c.EDSNames()))
	}
	for name, cluster := range config.Clusters {
		if cluster != p.previous.Clusters[name] && !slices.Contains(c.RecompiledClusterNames(), name) {
			errs = append(errs, fmt.Errorf("RecompiledClusterNames() lacks %s", name))
		}
	}
	config.EachChain(func(ch *compiled.Chain) {
		hasNetworkParts := ch.TCP != nil || ch.NetworkFilters != nil || ch.NetworkPlan != nil
		h := ch.HTTP
		hasHTTPParts := h != nil && (h.Filters != nil || h.RecheckPlan != nil || h.Routes != nil)
		if ch.ConfigErr != nil && (hasNetworkParts || hasHTTPParts) {
			errs = append(errs, fmt.Errorf("chain %s fails closed, but still has filters or routes", ch.Name))
		}
	})
	return errors.Join(errs...)
}

// problemsByKind describes the problems of the last push, by the name of their effect.
func (p *settingsProxy) problemsByKind() map[string]string {
	problems := map[string]string{}
	for _, err := range p.rejections {
		problems["rejected"] += err.Error() + "\n"
	}
	for _, u := range p.result.Report().Unapplied {
		kind := "fails"
		if u.ServesLastGood {
			kind = "held"
		}
		problems[kind] += u.Resource + ": " + u.Reason + "\n"
	}
	for _, n := range p.result.Report().Notes {
		kind := "note"
		if n.Invalid {
			kind = "invalid"
		}
		problems[kind] += n.Text + "\n"
	}
	return problems
}

// namedFakeOptions extends the options of a [modelProxy] with parts whose names
// select their behavior.
func namedFakeOptions(t *testing.T) Options {
	o := newModelProxy(t).compiler.opt
	o.DryRunProber = fakeProber{}
	o.LocalPeerBaggageHeader = "own-baggage"
	o.CheckSecret = func(name string) error { return failIfNamed(name, "missing") }
	o.CompileTracer = func(m *hcmv3.HttpConnectionManager) (*tracing.Tracer, []string, error) {
		if err := failIfNamed(m.GetTracing().GetProvider().GetName(), "broken"); err != nil {
			return nil, nil, err
		}
		return &tracing.Tracer{}, nil, nil
	}
	o.CompileAccessLogs = func(all []*accesslogv3.AccessLog) ([]filter.AccessLogger, []string, error) {
		logs := slices.Repeat([]filter.AccessLogger{fakeLogger{}}, len(all))
		return logs, warningsIfNamed(all[0].GetName()), failIfNamed(all[0].GetName(), "broken")
	}
	o.FilterRegistry.Network[typeNetworkRBAC] = filter.ConfigCompiler[filter.NetworkFilter]{
		New: func(name string, m proto.Message) (filter.NetworkFilter, error) {
			f := namedNetworkFilter{&fakeNetworkFilter{name, m}, warningsIfNamed(name)}
			switch name {
			case "absent":
				return nil, nil
			case "tcp-only":
				return tcpOnlyFilter{NetworkFilter: f}, nil
			case "policy":
				return networkPolicy{f, fakePolicy{}}, nil
			}
			return f, failIfNamed(name, "broken")
		},
	}
	policies := o.FilterRegistry.HTTP[typeHTTPRBAC]
	o.FilterRegistry.HTTP[typeHTTPRBAC] = filter.ConfigCompiler[filter.HTTPFilter]{
		New: func(name string, m proto.Message) (filter.HTTPFilter, error) {
			switch name {
			case "observer":
				f := &filter.Noop{Named: filter.Named(name), ConfigWarningList: warningsIfNamed("noted")}
				return filter.NonAuthzHTTPFilter{HTTPFilter: f}, nil
			case "writer":
				return metadataWriter{fakePolicy{&fakeHTTPFilter{name, m}}}, nil
			}
			return policies.New(name, m)
		},
		NewPerRouteAt: func(place string, _ proto.Message) (any, error) { return place, nil },
	}
	return o
}

func failIfNamed(name, prefix string) error {
	if strings.HasPrefix(name, prefix) {
		return errors.New("it is " + prefix)
	}
	return nil
}

func warningsIfNamed(name string) []string {
	if name != "noted" {
		return nil
	}
	return []string{"a setting is ignored"}
}

type fakeLogger struct{ filter.AccessLogger }

func (fakeLogger) Wanted() telemetry.Details { return telemetry.WantReasons }

type namedNetworkFilter struct {
	filter.NetworkFilter
	filter.ConfigWarningList
}

func (f namedNetworkFilter) ReadsServerName() bool { return f.Name() == "sni" }

type tcpOnlyFilter struct {
	filter.NetworkFilter
	filter.TCPOnlyFilter
}

type networkPolicy struct {
	filter.NetworkFilter
	filter.Reevaluator
}

type metadataWriter struct{ fakePolicy }

func (metadataWriter) WritesRequestMetadata() bool { return true }

// A fakeProber puts a probe before the first filter that is named "dry-run".
type fakeProber struct{}

func (fakeProber) HTTPProbe(_ string, filters []filter.HTTPFilter) (filter.HTTPFilter, int) {
	for i, f := range filters {
		if f != nil && f.Name() == "dry-run" {
			return &fakeHTTPFilter{name: "probe"}, i
		}
	}
	return nil, 0
}

func (fakeProber) NetworkProbe(_ string, filters []filter.NetworkFilter) (filter.NetworkFilter, int) {
	for i, f := range filters {
		if f.Name() == "dry-run" {
			return &fakeNetworkFilter{name: "probe"}, i
		}
	}
	return nil, 0
}
