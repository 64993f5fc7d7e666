package extauthz

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/deps"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	networkv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/ext_authz/v3"
	servicev3 "github.com/envoyproxy/go-control-plane/envoy/service/auth/v3"
)

// Network returns the compiler of the network filter, which asks about connections.
//
// It calls the service after all other filters have allowed the connection, and
// before the upstream connection is opened. Envoy calls it at the client's first
// byte. A push never causes a call for an open TCP session.
func Network(parts deps.Parts) filter.Compiler[filter.Network] {
	o := parts.WithDefaults()
	return filter.Of(func(name filter.Named, c *networkv3.ExtAuthz) (filter.Network, error) { return newNetwork(name, c, o) })
}

type networkFilter struct {
	*common
	service *grpcService
	prefix  string
}

func newNetwork(name filter.Named, c *networkv3.ExtAuthz, o *deps.Parts) (_ filter.Network, err error) {
	if v := c.GetTransportApiVersion(); v != corev3.ApiVersion_V3 {
		return nil, fmt.Errorf("transport_api_version: must be V3, not %v", v)
	}
	f := &networkFilter{prefix: "ext_authz." + c.GetStatPrefix() + "."}
	if f.common, err = newCommon(name, c, o); err != nil {
		return nil, err
	}
	f.service, err = newGRPCService(c.GetGrpcService())
	return f, err
}

// ReadsServerName implements [filter.ServerNameReader]: the service is told.
func (f *networkFilter) ReadsServerName() bool { return true }

func (f *networkFilter) inc(what string) { f.Stats.EnvoyCounter(f.prefix + what).Inc() }

// Connect leaves the question, unless it has been answered.
func (f *networkFilter) Connect(c *filter.Conn) *filter.Denial {
	if f.when != nil && !f.when.Match(c.Metadata.Get) {
		f.inc("disabled")
		return nil
	}
	policy := f.policy(&c.Metadata)
	// Another policy, or another service, is another question.
	key := f.service.Cluster + " " + policy
	if slices.Contains(c.Answered, key) {
		return nil
	}
	q := &servicev3.CheckRequest{Attributes: f.describe(c, c.State.Get, &c.Metadata)}
	q.Attributes.Destination.Service = callout.Clean(c.RequestedServerName)
	who := &filter.Conn{Local: c.Local, Remote: c.Remote, RequestedServerName: c.RequestedServerName, State: c.State.Clone()} // for the log
	c.Questions = append(c.Questions, filter.Question{Key: key, Ask: func(ctx context.Context) *filter.Denial { return f.ask(ctx, q, who, policy) }})
	return nil
}

func (f *networkFilter) ask(ctx context.Context, q *servicev3.CheckRequest, who *filter.Conn, policy string) *filter.Denial {
	f.inc("total")
	a := &servicev3.CheckResponse{}
	err := callout.Within(ctx, f.service.timeout, func(ctx context.Context) error { return f.service.Call(ctx, f.Clusters, method, q, a, nil) })
	if errors.Is(err, context.Canceled) {
		return &filter.Denial{} // the client has gone
	}
	f.note(f.service.Cluster, err)
	details, why, said, cause := "", "", "", failures.Unknown
	switch {
	case err == nil && a.GetStatus().GetCode() == 0:
		f.inc("ok")
	case err == nil && a.GetErrorResponse() == nil:
		f.inc("denied")
		details, why = detailsDenied, "denied by the authorization service"
	default:
		f.inc("error")
		if f.failOpen {
			f.inc("failure_mode_allowed")
			break
		}
		details, why, cause = detailsError, "the authorization service failed", failures.AuthorizationService
		if err != nil {
			said = err.Error()
			why += ": " + said
		}
	}
	r := f.verdict(policy, details == "", f.shadow)
	if details == "" {
		f.Denials.TellConn(who, r, "")
		return nil
	}
	f.Denials.TellConn(who, r, r.Reason()+": "+why)
	if f.shadow {
		return nil
	}
	f.inc("cx_closed")
	return &filter.Denial{CodeDetails: details, Flag: telemetry.FlagUnauthorizedExternalService, Authz: who.Authz, Cause: cause, Why: said}
}
