package extauthz

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster/rpc"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/deps"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	networkv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/ext_authz/v3"
	servicev3 "github.com/envoyproxy/go-control-plane/envoy/service/auth/v3"
)

// NewNetworkFilterCompiler returns the compiler for the ext_authz network
// filter, which authorizes TCP connections by calling an external service.
//
// The filter makes the call after all other network filters have allowed the
// connection, and before the upstream connection is opened. Envoy instead waits
// for the client's first byte. The filter does not call the service again for
// an open connection after a configuration push.
func NewNetworkFilterCompiler(parts deps.Deps) filter.ConfigCompiler[filter.NetworkFilter] {
	o := parts.WithDefaults()
	return filter.NewCompiler(
		func(name filter.Named, c *networkv3.ExtAuthz) (filter.NetworkFilter, error) {
			return newNetworkFilter(name, c, o)
		})
}

type networkFilter struct {
	*baseFilter
	service    *grpcService
	statPrefix string
}

func newNetworkFilter(name filter.Named, c *networkv3.ExtAuthz, o *deps.Deps) (_ filter.NetworkFilter, err error) {
	if v := c.GetTransportApiVersion(); v == corev3.ApiVersion_V2 { //nolint:staticcheck // rejected
		return nil, fmt.Errorf("transport_api_version: must be V3, not %v", v)
	}
	f := &networkFilter{statPrefix: "ext_authz." + c.GetStatPrefix() + "."}
	if f.baseFilter, err = newBaseFilter(name, c, o); err != nil {
		return nil, err
	}
	f.service, err = newGRPCService(c.GetGrpcService())
	return f, err
}

// ReadsServerName implements [filter.SNIReader]. It returns true, because the
// server name is sent to the service.
func (f *networkFilter) ReadsServerName() bool { return true }

func (f *networkFilter) incCounter(name string) { f.Stats.EnvoyCounter(f.statPrefix + name).Inc() }

// Connect implements [filter.NetworkFilter]. It does not call the authorization
// service itself, but schedules the call to run after all other network filters
// have allowed the connection. No call is scheduled if the same service has
// already allowed the connection for the same policy.
func (f *networkFilter) Connect(c *filter.Conn) *filter.Denial {
	if f.enabledMetadata != nil && !f.enabledMetadata.Match(c.Metadata.Get) {
		f.incCounter("disabled")
		return nil
	}
	policy := f.findMatchedCustomPolicyID(&c.Metadata)
	// A different policy or service requires a new check.
	key := f.service.Cluster + " " + policy
	if slices.Contains(c.PassedChecks, key) {
		return nil
	}
	q := &servicev3.CheckRequest{Attributes: f.buildCheckRequestAttributes(c, c.FilterState.Get, &c.Metadata)}
	q.Attributes.Destination.Service = callout.SanitizeUTF8(c.ServerName)
	logConn := &filter.Conn{
		LocalAddr:   c.LocalAddr,
		RemoteAddr:  c.RemoteAddr,
		ServerName:  c.ServerName,
		FilterState: c.FilterState.Clone(),
	}
	c.PendingChecks = append(c.PendingChecks, filter.PendingCheck{
		DeduplicationKey: key,
		CallService:      func(ctx context.Context) *filter.Denial { return f.authorize(ctx, q, logConn, policy) },
	})
	return nil
}

func (f *networkFilter) authorize(
	ctx context.Context, q *servicev3.CheckRequest, logConn *filter.Conn, policy string,
) *filter.Denial {
	f.incCounter("total")
	a := &servicev3.CheckResponse{}
	err := callout.CallWithTimeout(ctx, f.service.timeout, func(ctx context.Context) error {
		return f.service.Call(ctx, f.Clusters, grpcCheckMethodPath, q, a, nil)
	})
	if errors.Is(err, context.Canceled) {
		return &filter.Denial{} // the client has disconnected
	}
	// A connection that fails open is visible only as an outage.
	outage := err
	if err == nil && f.failOpen && a.GetStatus().GetCode() != 0 && a.GetErrorResponse() != nil {
		outage = errors.New("it returned an error response")
	}
	f.recordCallResult(f.service.Cluster, outage)
	details := ""
	reason := ""
	errText := ""
	cause := failures.Unknown
	switch {
	case err == nil && a.GetStatus().GetCode() == 0:
		f.incCounter("ok")
	case err == nil && a.GetErrorResponse() == nil:
		f.incCounter("denied")
		details = responseCodeDetailsDenied
		reason = "denied by the authorization service"
	default:
		f.incCounter("error")
		if f.failOpen && !errors.Is(err, rpc.ErrUnsendable) {
			f.incCounter("failure_mode_allowed")
			break
		}
		details = responseCodeDetailsError
		reason = "the authorization service failed"
		cause = failures.AuthorizationService
		if err != nil {
			errText = err.Error()
			reason += ": " + errText
		}
	}
	r := f.policyDecision(policy, details == "", f.shadowMode)
	if details == "" {
		f.DenialLogger.RecordConn(logConn, r, "")
		return nil
	}
	f.DenialLogger.RecordConn(logConn, r, r.Reason()+": "+reason)
	if f.shadowMode {
		return nil
	}
	f.incCounter("cx_closed")
	return &filter.Denial{
		ResponseCodeDetails: details,
		ResponseFlag:        telemetry.FlagUnauthorizedExternalService,
		AuthzDecision:       logConn.Authz,
		Cause:               cause,
		Reason:              errText,
	}
}
